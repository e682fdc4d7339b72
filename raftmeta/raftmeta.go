package raftmeta

import (
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/replica"
	"rfs/raftmeta/session"
)

// The client: see rfs/raftmeta/session.
type (
	Config = session.Config
	Client = session.Client
	Arena  = metapb.Arena
)

// NewClient returns a client of the metadata service. It does not wait for a connection.
func NewClient(cfg Config) (*Client, error) { return session.NewClient(cfg) }

// The server: see rfs/raftmeta/replica.
type (
	Options = replica.Options
	Replica = replica.Replica
	Stats   = replica.Stats
)

// Open opens the replica in opts.Dir and starts it.
func Open(opts Options) (*Replica, error) { return replica.Open(opts) }

// Attributes, and the arguments and answers of calls: see rfs/raftmeta/attr.
type (
	Attr           = attr.Attr
	Trim           = attr.Trim
	SetAttr        = attr.SetAttr
	OpenMode       = attr.OpenMode
	CacheMode      = attr.CacheMode
	OpenResult     = attr.OpenResult
	DirEntry       = attr.DirEntry
	CreateSpec     = attr.CreateSpec
	MknodSpec      = attr.MknodSpec
	RenameFlags    = attr.RenameFlags
	XattrFlags     = attr.XattrFlags
	LockType       = attr.LockType
	LockSpec       = attr.LockSpec
	CommitSpec     = attr.CommitSpec
	Recall         = attr.Recall
	Events         = attr.Events
	Statfs         = attr.Statfs
	Opener         = attr.Opener
	TargetReport   = attr.TargetReport
	HeartbeatReply = attr.HeartbeatReply
	PoolSpec       = attr.PoolSpec
	Member         = attr.Member
	ReplicaStatus  = attr.ReplicaStatus
	Progress       = attr.Progress
)

const (
	TypeMask        = attr.TypeMask
	TypeSocket      = attr.TypeSocket
	TypeLink        = attr.TypeLink
	TypeFile        = attr.TypeFile
	TypeBlock       = attr.TypeBlock
	TypeDir         = attr.TypeDir
	TypeChar        = attr.TypeChar
	TypeFIFO        = attr.TypeFIFO
	MaxLinks        = attr.MaxLinks
	MaxTarget       = attr.MaxTarget
	MaxXattr        = attr.MaxXattr
	MaxFileSize     = attr.MaxFileSize
	OpenRead        = attr.OpenRead
	OpenWrite       = attr.OpenWrite
	Unwritten       = attr.Unwritten
	CacheNone       = attr.CacheNone
	CacheRead       = attr.CacheRead
	CacheReadWrite  = attr.CacheReadWrite
	CacheNames      = attr.CacheNames
	RenameNoReplace = attr.RenameNoReplace
	RenameExchange  = attr.RenameExchange
	XattrCreate     = attr.XattrCreate
	XattrReplace    = attr.XattrReplace
	Unlock          = attr.Unlock
	ReadLock        = attr.ReadLock
	WriteLock       = attr.WriteLock
)
