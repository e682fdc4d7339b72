// Package controlserver is the mount's end of the control channel, which package internal/mountapi/control explains.
// It acts with the mount's cluster key for users who have none, so it must check their permissions itself.
//
// Server.Answer takes each request through these steps:
//
//  1. It reads the ids and the mounts of the calling thread from /proc (caller.go).
//  2. It waits until the user is below the limit of concurrent requests (limits.go).
//  3. It walks from the open directory to the subject: the inode that the request is about (server.go).
//  4. It runs the request's handler (handlers.go), which checks the caller's rights to the subject.
package controlserver
