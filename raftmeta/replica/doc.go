// Package replica owns a server of the metadata service. It checks and serves the requests of clients, storage daemons
// and administrators, and keeps what the leader alone knows of sessions (type lead): their leases, the events that
// they poll for, and the requests that wait. Package group replicates the commands, package state applies them, and
// package keeper does the leader's chores.
//
//	session.Client                       Replica (leader)           group.Group <--> the other replicas
//	  Create --- OpMeta: Command ----->  serveCommand --- Propose --->  |
//	  Lookup --- OpMeta: Query ------->  serveQuery --- ConfirmRead ->  | Apply
//	  poll ----- OpEvents ------------>  serveEvents                    v
//	                                       lead <------ Effects ----- state.Machine
package replica
