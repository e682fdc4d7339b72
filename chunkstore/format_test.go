package chunkstore

import (
	"bytes"
	"encoding/hex"
	"flag"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"rfs"
	"rfs/chunkstore/internal/space"
)

var update = flag.Bool("update", false, "write testdata/golden.txt anew; its old lines are on disks already")

func goldenVersions() map[string]Version {
	tag := rfs.Tag{HLC: 0x0102030405060708, Session: 0x11121314, Seq: 0x21222324}
	full := Version{
		Tag: tag, Kind: Full, State: Prepared, Length: 5000, Slot: 0x31323334, Pool: 0x4142,
		ext: space.Extent{Segment: 0x51, First: space.Run{Start: 0x62, Len: 2}}, payload: 5000, seq: 0x7172737475767778,
	}
	full.W.Add(0)
	full.W.Add(255)
	partial := full
	partial.Kind, partial.State, partial.Length, partial.payload = Partial, Complete, 0, 10
	partial.Segments = []Segment{{Shard: 3, Off: 4090, Len: 10}, {Shard: 4, Off: 1, Len: 2, Zero: true}}
	fold := full
	fold.Fold, fold.Length, fold.payload, fold.State = true, 0, 0, Complete
	return map[string]Version{"full": full, "partial": partial, "fold": fold}
}

// The bytes on disk never change: a store of any rfs 1 opens with this one.
func TestGolden(t *testing.T) {
	key := rfs.ShardKey{Inode: 0x0001000000000002, Stripe: 0x03040506, Shard: 7}
	target := rfs.TargetID{0xa0, 0xa1, 0xa2, 15: 0xaf}
	var lines []string
	for _, name := range []string{"full", "partial", "fold"} {
		v := goldenVersions()[name]
		crcs := []uint32{0xc0c1c2c3, 0xd0d1d2d3}[:v.CRCLen()]
		r := record(appendRecord(nil, &v, crcs))
		lines = append(lines, fmt.Sprintf("record %s %x", name, []byte(r)))
		lines = append(lines, fmt.Sprintf("header %s %x", name, appendHeader(nil, target, key, r)))
		lines = append(lines, fmt.Sprintf("key %s %x", name, appendVersionKey(nil, key, v.Tag, v.Kind)))
		lines = append(lines, fmt.Sprintf("slot %s %x", name, appendSlotKey(nil, v.Pool, v.Slot, key)))
	}
	lines = append(lines, fmt.Sprintf("floor %x", floor{stripe: key.Stripe, kind: keyFloor}.key(key.Inode)))
	lines = append(lines, fmt.Sprintf("copied floor %x", floor{stripe: key.Stripe, kind: keyCopied}.key(key.Inode)))
	got := strings.Join(append(lines, goldenFormat2(key)...), "\n") + "\n"
	if *update {
		if err := os.WriteFile("testdata/golden.txt", []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile("testdata/golden.txt")
	if err != nil {
		t.Fatal(err)
	}
	if got != string(want) {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

// goldenFormat2 returns the lines for what format 2 has added. Package pagelog has those of a page.
func goldenFormat2(key rfs.ShardKey) (lines []string) {
	line := func(name string, b []byte) { lines = append(lines, fmt.Sprintf("%s %x", name, b)) }
	vs := goldenVersions()
	fold, long := vs["fold"], vs["full"]
	fold.ext = space.Extent{}
	long.Length, long.payload, long.ext.More = 33000, 33000, space.Run{Start: 0x0102, Len: 7}.Append(nil)
	vs["fold"], vs["long"] = fold, long
	var r record
	for _, name := range []string{"full", "partial", "fold", "long"} {
		v := vs[name]
		r = record(appendRecord(nil, &v, []uint32{0xc0c1c2c3, 0xd0d1d2d3, 8: 1}[:v.CRCLen()])).toFormat2(v.ext)
		line("packed "+name, r.indexValue(nil))
	}
	var put, drop, other, point change
	r.salt(r.sums())
	put.copyOf(opSums, key, r, r.sums())
	put.copyOf(opPayload, key, r, []byte("payload"))
	put.setVersion(key, r)
	put.blocks(opTake, r.extent())
	line("ops put", put)
	drop.deleteVersion(key, r)
	line("ops drop", drop)
	other.add(opDeleteRange, []byte("a"), []byte("b"))
	other.add(opFollows, nil, []byte{1, 0, 0, 0})
	other.add(opCovers, []byte{3: 2}, []byte{7: 3})
	other.set(convertedKey, conversionDone)
	other.set(loggedKey, be.AppendUint64(nil, uint64(endOf(4, 5))))
	line("ops other", other)
	line("free key", freeListKey(0x01020304))
	line("free list", space.FreeList{{Start: 0, Len: 1}, {Start: 300, Len: 70000}}.Append(nil))
	point.setCheckpoint(checkpoint{1, 1<<63 + 2, appendShardPrefix(nil, key), catalogState{3, 4, []byte("v"), 5, true}})
	o, _ := point.first()
	return append(lines, fmt.Sprintf("checkpoint %s %s", o.key, o.value), fmt.Sprint("files ", logName(3), " ", catalogName(3), " ", sumsName))
}

// An encoded header parses to the same values, and to an error after any change that its
// checksum covers.
func TestHeaderRoundTrip(t *testing.T) {
	key := rfs.ShardKey{Inode: 9, Stripe: 8, Shard: 7}
	for name, v := range goldenVersions() {
		crcs := make([]uint32, v.CRCLen())
		r := record(appendRecord(nil, &v, crcs))
		head := appendHeader(nil, rfs.TargetID{1}, key, r)
		target, k, got, err := parseHeader(slices.Clone(head))
		if err != nil || target != (rfs.TargetID{1}) || k != key || !bytes.Equal(got, r) {
			t.Errorf("%s: %v %v %v", name, target, k, err)
		}
		back := got.version()
		if d := fmt.Sprintf("%+v", back); d != fmt.Sprintf("%+v", withCRCs(v, crcs)) {
			t.Errorf("%s: %s", name, d)
		}
		for i := range head {
			bad := slices.Clone(head)
			bad[i] ^= 0x10
			if _, _, _, err := parseHeader(bad); err == nil && (i < 4 || i >= 8) {
				t.Errorf("%s: byte %d changed, header still parses", name, i)
			}
		}
	}
}

func withCRCs(v Version, crcs []uint32) Version {
	v.crcs = crcs
	return v
}

func goldenBytes(f *testing.F, kind string) (all [][]byte) {
	b, err := os.ReadFile("testdata/golden.txt")
	if err != nil {
		f.Fatal(err)
	}
	for line := range strings.Lines(string(b)) {
		words := strings.Fields(line)
		if words[0] == kind {
			x, err := hex.DecodeString(words[len(words)-1])
			if err != nil {
				f.Fatal(err)
			}
			all = append(all, x)
		}
	}
	return all
}

// Any record that parses can be read in place without more checks, and encodes to an
// equal record again.
func FuzzRecord(f *testing.F) {
	for _, b := range goldenBytes(f, "record") {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := parseRecord(b)
		if err != nil || r[0] == recPacked { // FuzzPacked has the packed ones
			return
		}
		v := r.version()
		for i := range r.segments() {
			src := r.source(rfs.ShardKey{}, i)
			if src.CRCs() > 0 {
				src.crcOf(r, (src.End()-1)/blockSize)
			}
		}
		again, err := parseRecord(appendRecord(nil, &v, v.crcs))
		if err != nil || fmt.Sprint(again.version()) != fmt.Sprint(v) {
			t.Fatalf("%v, then %v, %v", v, again.version(), err)
		}
	})
}

func FuzzHeader(f *testing.F) {
	for _, b := range goldenBytes(f, "header") {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if _, _, r, err := parseHeader(slices.Clone(b)); err == nil {
			_ = r.version()
		}
	})
}

func FuzzEntry(f *testing.F) {
	records := goldenBytes(f, "record")
	for i, k := range goldenBytes(f, "key") {
		f.Add(k, records[i])
	}
	f.Fuzz(func(t *testing.T, k, v []byte) {
		key, b, err := appendEntry(nil, k, v)
		if r := record(b); err == nil && !bytes.Equal(k, appendVersionKey(nil, key, r.tag(), r.kind())) {
			t.Fatalf("key %x is written as another", k)
		}
		if key, err := parseSlotKey(k); err == nil && len(appendSlotKey(nil, 0, 0, key)) != len(k) {
			t.Fatal("slot key")
		}
	})
}

// A packed record that parses is packed to an equal one again.
func FuzzPacked(f *testing.F) {
	for _, b := range goldenBytes(f, "packed") {
		f.Add(b[1:], uint8(Full))
		f.Add(b[1:], uint8(Partial))
	}
	f.Fuzz(func(t *testing.T, b []byte, kind uint8) {
		key, value := appendVersionKey(nil, rfs.ShardKey{}, rfs.Tag{HLC: 1}, Kind(kind)), append([]byte{recPacked}, b...)
		_, unpacked, err := appendEntry(nil, key, value)
		if err != nil {
			return
		}
		r := record(unpacked)
		if v := r.version(); v.CRCLen() != r.crcs() || int64(v.PayloadLen()) > v.ext.Size() || isCompleteValue(value) != r.complete() {
			t.Fatalf("%+v", v)
		}
		if _, again, err := appendEntry(nil, key, r.indexValue(nil)); err != nil || !bytes.Equal(again, r) {
			t.Fatalf("%x, then %x, %v", unpacked, again, err)
		}
	})
}

// The ops of an entry that the log accepts are encoded to equal ones again.
func FuzzOps(f *testing.F) {
	for _, b := range goldenBytes(f, "ops") {
		f.Add(b)
		f.Add(b[:len(b)-1])
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if new(generation).add(b) != nil {
			return
		}
		var again change
		for o := range change(b).ops() {
			again.add(o.kind, o.key, o.value)
		}
		if len(again) > len(b) || !reflect.DeepEqual(slices.Collect(again.ops()), slices.Collect(change(b).ops())) {
			t.Fatalf("%x, then %x", b, again)
		}
	})
}
