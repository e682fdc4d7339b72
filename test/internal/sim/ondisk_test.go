package sim

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"rfs/client"
	"rfs/placement"
)

// overwritten makes a file whose new bytes the targets have not flushed, and has a reader cache these.
func overwritten(s *story) (writer, reader actor, was, is []byte) {
	writer, reader = s.actor("a"), s.actor("caching")
	was, is = letters(2*stripeSize), bytes.Repeat([]byte{'y'}, 2*stripeSize)
	writer.put("f", was)
	writer.sync("f")
	writer.putAt("f", is, 0)
	reader.expect("f", is)
	reader.expect("f", is)
	if st := reader.m.cache.Status(); st.Hit == 0 {
		s.Fatalf("the cache is not used: %+v", st)
	}
	return writer, reader, was, is
}

func TestACacheLosesWhatAPowerCutLoses(t *testing.T) {
	tell(t, func(s *story) {
		writer, reader, was, _ := overwritten(s)
		s.powerCut(writer)
		time.Sleep(recovery)
		s.actor("b").expect("f", was)
		reader.expect("f", was)
		reader = s.actor("caching")
		reader.expect("f", was)

		f := reader.open("f", client.OpenRead)
		kept, err := f.Warm(s.ctx, 0, f.Size())
		if s.must(errors.Join(err, f.Close(s.ctx))); kept != int64(len(was)) {
			t.Fatalf("%d bytes are warm", kept)
		}
		for _, d := range s.c.stores { // not even the check of the file's end needs them
			s.c.net.Cut(reader.m.host.Name, d.name, time.Hour)
		}
		reader.expect("f", was)
	})
}

func TestACacheKeepsNothingThatIsSentAgain(t *testing.T) {
	tell(t, func(s *story) {
		writer, reader, was, is := overwritten(s)
		for _, d := range s.c.stores {
			s.c.net.Cut(writer.m.host.Name, d.name, 30*time.Second)
		}
		s.powerCut()
		time.Sleep(sessionLease)
		reader.expect("f", was)
		time.Sleep(45 * time.Second)
		s.actor("b").expect("f", is)
		reader.expect("f", is)
	})
}

// In these versions a writer that dies may leave no trace in the attributes.
func TestNoCacheBeforeVersion3(t *testing.T) {
	tellSeed(t, 6, 0, func(s *story) {
		s.actor("a").put("f", letters(stripeSize))
		reader := s.actor("caching")
		if reader.expect("f", letters(stripeSize)); reader.m.cache.Status().Used > 0 || reader.Map().Version != placement.Version2 {
			t.Errorf("version %v: %+v", reader.Map().Version, reader.m.cache.Status())
		}
	})
}
