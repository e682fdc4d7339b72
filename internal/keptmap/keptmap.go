// Package keptmap carries the cluster map over a loss of the metadata.
//
// A backup or a lagging replica has an old map. Slots may have moved since, and under the old map their targets would
// drop good shards as strays. So each storage daemon keeps the newest map that it has seen (Keeper), and a recovery
// continues from the newest one that it can get (Ask, Choose).
//
// The daemons with the newest map may be off at that time. So a recovery also records a Gap in the metadata:
//
//	epoch   40 ------- 57 ------- 63                      the lost history
//	        backup     |          a daemon that was off
//	                   +------------------- 65594 ---->   Gap{After: 57}
//
// If slots got other members between 57 and 63, that daemon keeps its targets down. They drop nothing and vouch for
// nothing, and their slots wait. A second recovery then takes its map.
//
// The file in the state directory, and the answer to wire.OpKeptMap:
//
//	CRC32C of the rest 4 | the gaps, as one line of JSON | the map (codec.EncodeMap)
package keptmap

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
)

const (
	// FileName is the file in a node's state directory.
	FileName = "map"
	// RecordKey is the key of the metadata service's record that lists the gaps as JSON. Records need Version5.
	RecordKey = "cluster/recoveries"
)

// A Gap is the part of the map's history that one recovery did not see.
type Gap struct {
	ID    rfs.UUID  `json:"id"`
	After rfs.Epoch `json:"after"` // the epoch of the map from which the recovery continued
	// Members has the digest of that map's members, and then those of the recoveries that this one has corrected.
	Members []string `json:"members"`
}

// Known is a map, with the recoveries that came before it.
type Known struct {
	Map  *placement.Map
	Gaps []Gap
}

// contradicts returns the index of the first recovery that has missed moves of which k knows, or -1.
func (k Known) contradicts(gaps []Gap) int {
	return slices.IndexFunc(gaps, func(g Gap) bool {
		return !k.hasSeen(g) && k.Map != nil && k.Map.Epoch > g.After && !slices.Contains(g.Members, digest(k.Map))
	})
}

func (k Known) hasSeen(g Gap) bool {
	return slices.ContainsFunc(k.Gaps, func(own Gap) bool { return own.ID == g.ID })
}

// digest identifies the members of all slots.
func digest(m *placement.Map) string {
	h := sha256.New()
	for _, p := range m.Pools {
		for _, s := range p.Slots {
			for i := range s.Members {
				h.Write(s.Members[i][:])
			}
		}
	}
	return hex.EncodeToString(h.Sum(nil)[:12])
}

// EncodeGaps returns the value of the record.
func EncodeGaps(gaps []Gap) []byte {
	b, _ := json.Marshal(gaps) // cannot fail for this type
	return b
}

// DecodeGaps reads the value of the record.
func DecodeGaps(b []byte) (gaps []Gap, err error) {
	if err := json.Unmarshal(b, &gaps); err != nil {
		return nil, fmt.Errorf("the list of recoveries: %w", err)
	}
	return gaps, nil
}

// A State is the state machine of the first metadata group.
type State interface {
	Read(rfs.SessionID, *metapb.Query) (*metapb.Response, error)
}

// StoredGaps returns the recoveries that a state knows of.
func StoredGaps(st State) ([]Gap, error) {
	b, err := ReadRecord(st, RecordKey)
	if b == nil || err != nil {
		return nil, err
	}
	return DecodeGaps(b)
}

// ReadRecord returns the value of a record, or nil. No other key may begin with key.
func ReadRecord(st State, key string) ([]byte, error) {
	rep, err := st.Read(0, &metapb.Query{Op: &metapb.Query_ListRecords{ListRecords: &metapb.ListRecords{Prefix: []byte(key)}}})
	if err != nil || len(rep.GetRecords()) == 0 {
		return nil, err
	}
	return rep.GetRecords()[0].GetValue(), nil
}

// Recoveries counts the recoveries of gaps, also those that later ones have corrected.
func Recoveries(gaps []Gap) (n int) {
	for _, g := range gaps {
		n += len(g.Members)
	}
	return n
}

func (k Known) encode() []byte {
	b := slices.Concat(make([]byte, 4), EncodeGaps(k.Gaps), []byte("\n"), codec.EncodeMap(k.Map))
	binary.LittleEndian.PutUint32(b, codec.Checksum(b[4:]))
	return b
}

func decode(b []byte, cluster rfs.UUID) (Known, error) {
	if len(b) < 4 || binary.LittleEndian.Uint32(b) != codec.Checksum(b[4:]) {
		return Known{}, fmt.Errorf("the kept map: %w", rfs.ErrCorrupt)
	}
	line, body, _ := bytes.Cut(b[4:], []byte("\n"))
	gaps, err := DecodeGaps(line)
	if err != nil {
		return Known{}, err
	}
	m, err := codec.DecodeMap(body)
	if err != nil {
		return Known{}, err
	}
	if m.ClusterID != cluster {
		return Known{}, fmt.Errorf("the kept map is of cluster %v: %w", m.ClusterID, rfs.ErrInvalid)
	}
	return Known{m, gaps}, nil
}

// Read returns the map in a state directory.
func Read(dir string, cluster rfs.UUID) (Known, error) {
	b, err := os.ReadFile(filepath.Join(dir, FileName))
	if err != nil {
		return Known{}, err
	}
	return decode(b, cluster)
}
