package wire

import (
	"encoding/binary"
	"encoding/hex"
	"flag"
	"fmt"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"rfs"
)

var updateData = flag.Bool("update-data", false, "write the golden bytes anew: only when the format was appended to")

func sampleCommon() Common {
	return Common{
		Target: rfs.UUID{0: 0xa0, 15: 0xaf}, Key: rfs.ShardKey{Inode: 0x0001000000000203, Stripe: 7, Shard: 5},
		Pool: 3, Slot: 0x11, Epoch: 0x22, Session: 0x33,
	}
}

func tag(n uint64) rfs.Tag { return rfs.Tag{HLC: 0x1000 + n, Session: 0x20, Seq: uint32(n)} }

func set(members ...uint8) (s rfs.ShardSet) {
	for _, m := range members {
		s.Add(m)
	}
	return s
}

var sampleSegments = []Segment{{Shard: 0, Off: 4000, Len: 200}, {Shard: 1, Zero: true, Off: 0, Len: 4096}}

// samples returns one of each header.
func samples() map[string][]byte {
	c := sampleCommon()
	partial := c
	partial.Flags = FlagPartial | FlagRepair
	v := Version{Tag: tag(1), W: set(0, 4, 5), Length: 200, Kind: Partial, State: Complete, Fold: true}
	return map[string][]byte{
		"common":          AppendCommon(nil, &c),
		"prepare full":    AppendPrepare(nil, &Prepare{Common: c, Tag: tag(1), W: set(0, 1, 2, 4, 5), Length: 5000}, nil, []uint32{0xdead, 0xbeef}),
		"prepare partial": AppendPrepare(nil, &Prepare{Common: partial, Tag: tag(2), W: set(0, 1, 4, 5), Length: 200}, sampleSegments, []uint32{1, 2}),
		"commit":          AppendCommit(nil, &c, []CommitEntry{{Key: c.Key, Kind: Partial, Tag: tag(3)}, {Key: rfs.ShardKey{Inode: 9}, Tag: tag(4)}}),
		"commit reply":    AppendCommitReply(nil, []uint16{1, 5}),
		"retag":           AppendRetag(nil, &Retag{Common: c, Old: tag(1), New: tag(2)}),
		"read":            AppendRead(nil, &Read{Common: c, Tag: tag(5), Off: 4096, N: 8192, Want: 2}),
		"read reply":      AppendReadReply(nil, &ReadReply{Tag: tag(6), Base: tag(5), Unresolved: tag(7), BaseW: set(0, 5), Length: 9000}, sampleSegments, []uint32{7, 8}),
		"read ranges": appendRanges(Common{Target: c.Target, Session: c.Session},
			[]Read{{Common: c, Off: 4096, N: 8192}, {Common: Common{Key: rfs.ShardKey{Inode: 9}}, N: 4096}}),
		"read answer":   AppendRangeAnswer(nil, RangeAnswer{StatusStaleEpoch, AppendStaleEpoch(nil, 4, 5), 0x123}),
		"tag request":   AppendTagRequest(nil, &TagRequest{Common: c, Tag: tag(8)}),
		"resolve reply": AppendResolveReply(nil, &ResolveReply{Newest: tag(8), Forward: 2, Back: 1}),
		"order reply":   AppendOrderReply(nil, &OrderReply{Highest: tag(9), Millis: 1000}),
		"version":       AppendVersion(nil, &v, sampleSegments),
		"query reply":   AppendQueryReply(nil, &QueryReply{Floor: tag(1), Highest: tag(2), Trimmed: tag(3), Epoch: 3, Count: 4, Bytes: 5}),
		"copied floor":  AppendQueryReply(nil, &QueryReply{Floor: tag(1), Trimmed: tag(3), Copied: tag(4)}),
		"list":          AppendList(nil, &List{Common: c, Max: 100}),
		"list reply":    AppendListReply(nil, &ListReply{NextInode: 1, NextStripe: 2, More: true, Count: 3, Bytes: 4}),
		"listed":        AppendListed(nil, c.Key, 2),
		"extent":        AppendExtent(nil, &Extent{Common: c, K: 4, M: 2, Unit: 1 << 20, Cell: 128 << 10}),
		"extent reply":  AppendExtentReply(nil, 1<<33),
		"prepares":      AppendInnerPrepare(AppendCommon(nil, &c), AppendPrepare(nil, &Prepare{Common: c, Tag: tag(1), W: set(0, 4, 5), Length: 9}, nil, []uint32{0xdead})),
		"flushed reply": AppendFlushed(nil, 7, &TargetStat{Capacity: 1 << 40, Used: 1 << 30, State: 1, MapEpoch: 9}),
		"target stat":   AppendTargetStat(nil, &TargetStat{Capacity: 1 << 40, Used: 1 << 30, Shards: 77, State: 1, MapEpoch: 9}),
		"stale epoch":   AppendStaleEpoch(nil, 4, 5),
		"stale tag":     AppendTagReply(nil, tag(10)),
		"not leader":    AppendNotLeader(nil, c.Target),
		"scrub reply": AppendScrubReply(nil, &ScrubReply{Asked: true, Every: 3, Stored: 4, Pass: ScrubPass{Begun: time.Unix(5, 6), Blocks: 7, Space: 8, Bad: 9, Repaired: 10},
			Late: true, Found: []ScrubFinding{{Key: c.Key, At: time.Unix(11, 12), Repaired: true}}}),
		"await":      AppendAwait(nil, &c, 0x44),
		"trim reply": AppendTrimReply(nil, 0x45, []uint32{7, 1 << 31}),
		"inode request": AppendInodeRequest(nil, &InodeRequest{
			Extent: Extent{Common: c, K: 4, M: 2, Unit: 1 << 20, Cell: 128 << 10},
			Inodes: PackInodes([]rfs.InodeRange{{First: 0x1000000000203, End: 0x1000000000603}, {First: 0x1000000000700, End: 0x1000000000701}}, 100)[0],
		}),
		"purge inode request": AppendInodeRequest(nil, &InodeRequest{Extent: Extent{Common: c}}),
		"relay":               AppendRelay(nil, &Relay{Common: c, Targets: []rfs.TargetID{{1, 2}, {3}}, Inodes: PackInodes([]rfs.InodeRange{{First: 5, End: 9}}, 100)[0]}),
		"free":                AppendFree(nil, &Free{Common: c, From: 5, To: 1 << 40}),
		"repack":              AppendRepack(nil, &Repack{Common: c, Next: 0x204, Parts: []PackPart{{Off: 5, Len: 6}, {Off: 1 << 20, Len: 7}}}),
		"gather":              AppendGather(nil, &Gather{Common: c, Tag: tag(11)}, sampleSegments),
		"gather reply":        AppendGatherReply(nil, &GatherReply{Tag: tag(12), Pages: true}),
		"relay reply":         AppendRelayReply(nil, []uint32{5, NotRelayed}),
		"inode reply":         AppendInodeReply(nil, &InodeReply{Next: 0x204, Count: 2, Ends: []InodeEnd{{Inode: 0x203, End: 1 << 33}, {Inode: 0x204, End: 5}}}),
	}
}

// The bytes of the protocol never change: each header must encode to its golden bytes.
func TestGolden(t *testing.T) {
	const file = "testdata/data.golden"
	var b strings.Builder
	all := samples()
	for _, name := range sortedKeys(all) {
		fmt.Fprintf(&b, "== %s\n%s", name, hex.Dump(all[name]))
	}
	if *updateData {
		if err := os.WriteFile(file, []byte(b.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if string(want) != b.String() {
		t.Errorf("the bytes of data headers changed:\n%s", b.String())
	}
}

func sortedKeys(m map[string][]byte) []string { return slices.Sorted(maps.Keys(m)) }

// redo decodes b as the named header, and encodes the result.
func redo(name string, b []byte) ([]byte, error) {
	switch strings.Fields(name)[0] + " " + last(name) {
	case "common common":
		c, err := DecodeCommon(b)
		return AppendCommon(nil, &c), err
	case "prepare full", "prepare partial":
		p, s, c, err := DecodePrepare(b)
		return AppendPrepare(nil, &p, segments(s), c.Append(nil)), err
	case "commit commit":
		c, e, err := DecodeCommit(b)
		var l []CommitEntry
		for i := range e.Len() {
			l = append(l, e.At(i))
		}
		return AppendCommit(nil, &c, l), err
	case "commit reply":
		m, err := DecodeCommitReply(b, nil)
		return AppendCommitReply(nil, m), err
	case "retag retag":
		r, err := DecodeRetag(b)
		return AppendRetag(nil, &r), err
	case "read read":
		r, err := DecodeRead(b)
		return AppendRead(nil, &r), err
	case "read reply":
		r, s, c, err := DecodeReadReply(b)
		return AppendReadReply(nil, &r, segments(s), c.Append(nil)), err
	case "read ranges":
		reads, _, err := DecodeReadRanges(b, nil)
		if err != nil {
			return nil, err
		}
		return appendRanges(Common{Target: reads[0].Target, Session: reads[0].Session}, reads), nil
	case "read answer":
		a, _, err := DecodeRangeAnswer(b, MaxRangeBytes)
		return AppendRangeAnswer(nil, a), err
	case "tag request":
		r, err := DecodeTagRequest(b)
		return AppendTagRequest(nil, &r), err
	case "resolve reply":
		r, err := DecodeResolveReply(b)
		return AppendResolveReply(nil, &r), err
	case "order reply":
		r, err := DecodeOrderReply(b)
		return AppendOrderReply(nil, &r), err
	case "version version":
		v, _, err := DecodeVersion(b)
		return AppendVersion(nil, &v, segments(v.Segments)), err
	case "query reply", "copied floor":
		r, err := DecodeQueryReply(b)
		return AppendQueryReply(nil, &r), err
	case "list list":
		l, err := DecodeList(b)
		return AppendList(nil, &l), err
	case "list reply":
		r, err := DecodeListReply(b)
		return AppendListReply(nil, &r), err
	case "listed listed":
		k, n, _, err := DecodeListed(b)
		return AppendListed(nil, k, n), err
	case "extent extent":
		e, err := DecodeExtent(b)
		return AppendExtent(nil, &e), err
	case "extent reply":
		n, err := DecodeExtentReply(b)
		return AppendExtentReply(nil, n), err
	case "prepares prepares":
		all, _, err := DecodePrepares(b, nil)
		c, _ := DecodeCommon(b)
		out := AppendCommon(nil, &c)
		for _, p := range all {
			out = AppendInnerPrepare(out, p.Header)
		}
		return out, err
	case "flushed reply":
		s, flushed := DecodeFlushed(b)
		if !flushed {
			return nil, ErrHeader
		}
		return AppendFlushed(nil, PageNumber(b), &s), nil
	case "target stat":
		s, err := DecodeTargetStat(b)
		return AppendTargetStat(nil, &s), err
	case "stale epoch":
		s, m, err := DecodeStaleEpoch(b)
		return AppendStaleEpoch(nil, s, m), err
	case "stale tag":
		g, err := DecodeTagReply(b)
		return AppendTagReply(nil, g), err
	case "scrub reply":
		r, err := DecodeScrubReply(b)
		return AppendScrubReply(nil, &r), err
	case "inode request", "purge request":
		r, err := DecodeInodeRequest(b)
		return AppendInodeRequest(nil, &r), err
	case "inode reply":
		r, err := DecodeInodeReply(b)
		return AppendInodeReply(nil, &r), err
	case "free free":
		r, err := DecodeFree(b)
		return AppendFree(nil, &r), err
	case "repack repack":
		r, err := DecodeRepack(b)
		return AppendRepack(nil, &r), err
	case "gather gather":
		g, s, err := DecodeGather(b)
		return AppendGather(nil, &g, segments(s)), err
	case "gather reply":
		r, err := DecodeGatherReply(b)
		return AppendGatherReply(nil, &r), err
	case "relay relay":
		r, err := DecodeRelay(b)
		return AppendRelay(nil, &r), err
	case "relay reply":
		found, err := DecodeRelayReply(b, 2)
		return AppendRelayReply(nil, found), err
	case "trim reply":
		folds, err := TrimFolds(b)
		return AppendTrimReply(nil, PageNumber(b), folds), err
	case "await await":
		c, n, err := DecodeAwait(b)
		return AppendAwait(nil, &c, n), err
	case "not leader":
		u, err := DecodeNotLeader(b)
		return AppendNotLeader(nil, u), err
	}
	panic(name)
}

func last(name string) string { f := strings.Fields(name); return f[len(f)-1] }

func segments(s Segments) (l []Segment) {
	for i := range s.Len() {
		l = append(l, s.At(i))
	}
	return l
}

func TestRoundTrip(t *testing.T) {
	for name, b := range samples() {
		got, err := redo(name, b)
		if err != nil || !reflect.DeepEqual(got, b) {
			t.Errorf("%s: %v\n%s", name, err, hex.Dump(got))
		}
		for n := range b { // every truncation is an error, never a panic
			if name == "trim reply" && n <= pageNumberSize {
				continue // targets of release 0.1 send a page number, or nothing
			}
			if name == "copied floor" && n >= queryReplySize {
				continue // it is optional
			}
			if _, err := redo(name, b[:n:n]); err == nil {
				t.Errorf("%s: cut to %d of %d bytes: no error", name, n, len(b))
			}
		}
	}
}

func TestPrepareThatContradictsItself(t *testing.T) {
	c := sampleCommon()
	local := c
	local.Flags = FlagLocal
	partial := c
	partial.Flags = FlagPartial
	for name, b := range map[string][]byte{
		"zero tag":               AppendPrepare(nil, &Prepare{Common: c}, nil, nil),
		"too few checksums":      AppendPrepare(nil, &Prepare{Common: c, Tag: tag(1), Length: 5000}, nil, []uint32{1}),
		"too long":               AppendPrepare(nil, &Prepare{Common: c, Tag: tag(1), Length: MaxShardSize + 1}, nil, nil),
		"local but no fold":      AppendPrepare(nil, &Prepare{Common: local, Tag: tag(1), Length: 5000}, nil, nil),
		"partial of nothing":     AppendPrepare(nil, &Prepare{Common: partial, Tag: tag(1)}, nil, nil),
		"segments of other size": AppendPrepare(nil, &Prepare{Common: partial, Tag: tag(1), Length: 199}, sampleSegments, []uint32{1, 2}),
		"segment that overflows": AppendPrepare(nil, &Prepare{Common: partial, Tag: tag(1), Length: 2}, []Segment{{Off: 1<<32 - 1, Len: 2}}, []uint32{1}),
		"full with segments":     AppendPrepare(nil, &Prepare{Common: c, Tag: tag(1), Length: 5000}, sampleSegments, []uint32{1, 2}),
	} {
		if _, _, _, err := DecodePrepare(b); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
}

func TestInodesArePackedInOrder(t *testing.T) {
	var all []rfs.InodeRange
	for i := range rfs.InodeID(1000) {
		at := 1<<48 + i*(i+2) // the gaps grow
		all = append(all, rfs.InodeRange{First: at, End: at + i%7 + 1})
	}
	all = append(all, rfs.InodeRange{First: 1 << 60, End: ^rfs.InodeID(0)})
	shuffled := slices.Concat(all[500:], all[:600])
	const bufSize = 100
	var got []rfs.InodeRange
	for _, l := range PackInodes(rfs.JoinInodes(shuffled), bufSize) {
		if err := l.validate(); err != nil || len(l) > bufSize {
			t.Errorf("list of %d bytes: %v", len(l), err)
		}
		got = slices.AppendSeq(got, l.From(0))
	}
	if want := rfs.JoinInodes(all); !slices.Equal(got, want) {
		t.Errorf("got %v\nwant %v", got, want)
	}
	l := PackInodes([]rfs.InodeRange{{First: 5, End: 9}, {First: 20, End: 30}}, bufSize)[0]
	if got := slices.Collect(l.From(25)); !slices.Equal(got, []rfs.InodeRange{{First: 25, End: 30}}) {
		t.Errorf("from 25 on: %v", got)
	}
	for _, bad := range []Inodes{{0}, {1, 0}, {0x80}, binary.AppendUvarint(Inodes{5}, ^uint64(0))} {
		if bad.validate() == nil {
			t.Errorf("%x passes for a list of inodes", bad)
		}
	}
}

func TestBlocks(t *testing.T) {
	for _, c := range []struct{ off, n, want uint32 }{{0, 0, 0}, {0, 1, 1}, {4095, 1, 1}, {4095, 2, 2}, {0, 4096, 1}, {1, 4096, 2}, {4096, 1 << 20, 256}} {
		if got := Blocks(c.off, c.n); got != int(c.want) {
			t.Errorf("Blocks(%d, %d) = %d, want %d", c.off, c.n, got, c.want)
		}
	}
}

func TestEncodeAndDecodeDoNotAllocate(t *testing.T) {
	c := sampleCommon()
	crcs := make([]uint32, 256)
	buf := make([]byte, 0, 8192)
	n := testing.AllocsPerRun(100, func() {
		b := AppendPrepare(buf[:0], &Prepare{Common: c, Tag: tag(1), Length: 1 << 20}, nil, crcs)
		if _, _, got, err := DecodePrepare(b); err != nil || got.Len() != 256 {
			t.Fatal(err)
		}
		b = AppendReadReply(buf[:0], &ReadReply{Tag: tag(1), Length: 1 << 20}, nil, crcs)
		if _, _, _, err := DecodeReadReply(b); err != nil {
			t.Fatal(err)
		}
	})
	if n != 0 {
		t.Errorf("%v allocations", n)
	}
}

// A header that decodes can be encoded and decoded again with the same result. No input panics.
func FuzzData(f *testing.F) {
	all := samples()
	names := sortedKeys(all)
	for i, name := range names {
		f.Add(uint8(i), all[name])
	}
	f.Fuzz(func(t *testing.T, which uint8, b []byte) {
		name := names[int(which)%len(names)]
		one, err := redo(name, b)
		if err != nil {
			return
		}
		two, err := redo(name, one)
		if err != nil || !reflect.DeepEqual(one, two) {
			t.Fatalf("%s: %v\n%x\n%x", name, err, one, two)
		}
	})
}
