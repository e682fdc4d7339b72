// Package locks owns the rules of file locks: which locks exclude each other, how locks of one owner on parts of a
// file add up, and when owners would wait for each other in a circle. The metadata service and the clients that answer
// for a file's locks (session.Client.Lock) follow the same rules.
//
//	held   [ A: read      ][ A: write ]     sorted; those of one owner neither overlap nor touch
//	Set          [ A: write    ]
//	held   [ A: r][ A: write          ]
//
// The locks of flock(2) and those of fcntl(2) do not exclude each other.
package locks
