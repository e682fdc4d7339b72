package attr

import (
	"errors"
	"fmt"

	"rfs/placement"
	"rfs/raftmeta/metapb"
)

// ErrTooOld is wrapped by the errors of replicas and clients whose release does not understand the cluster's version.
var ErrTooOld = errors.New("this release of rfs is too old for the cluster")

// TooOld returns an ErrTooOld that names both versions and the remedy.
func TooOld(version, newest placement.Version) error {
	return fmt.Errorf("%w: the cluster has version %d, this release understands versions up to %d: upgrade rfs on this host", ErrTooOld, version, newest)
}

// VersionFrom returns the version that the sender of a message understands. Release 0.1 does not send one.
func VersionFrom(v uint32) placement.Version { return max(placement.Version(v), placement.Version1) }

// Versions has the cluster's version, and the newest possible one.
type Versions struct {
	Cluster placement.Version `json:"cluster"`
	// Possible is the newest version that all members understand.
	Possible placement.Version `json:"possible"`
	// Behind are the members that do not understand the leader's newest version.
	Behind []Participant `json:"behind"`
}

// Participant is a metadata replica, a target or a client with a session.
type Participant struct {
	Kind    string            `json:"kind"` // replica, target, client
	Name    string            `json:"name"`
	Version placement.Version `json:"version"` // the newest that it understands; 0 if the leader has not heard
	Down    bool              `json:"down"`
}

func (p *Participant) String() string {
	switch {
	case p.Down:
		return fmt.Sprintf("%s %s is down", p.Kind, p.Name)
	case p.Version == 0:
		return fmt.Sprintf("%s %s has not said what it understands", p.Kind, p.Name)
	}
	return fmt.Sprintf("%s %s understands version %d", p.Kind, p.Name, p.Version)
}

func VersionsToPB(v *Versions) *metapb.Versions {
	out := &metapb.Versions{Cluster: uint32(v.Cluster), Possible: uint32(v.Possible)}
	for _, p := range v.Behind {
		out.Behind = append(out.Behind, &metapb.Participant{Kind: p.Kind, Name: p.Name, Version: uint32(p.Version), Down: p.Down})
	}
	return out
}

// VersionsFromPB converts the answer of a leader. Leaders of release 0.1 send none.
func VersionsFromPB(p *metapb.Versions) Versions {
	v := Versions{Cluster: VersionFrom(p.GetCluster()), Possible: VersionFrom(p.GetPossible()), Behind: []Participant{}}
	for _, x := range p.GetBehind() {
		v.Behind = append(v.Behind, Participant{Kind: x.GetKind(), Name: x.GetName(), Version: placement.Version(x.GetVersion()), Down: x.GetDown()})
	}
	return v
}
