package link

import (
	"testing"
)

func TestShortCallsShareAStream(t *testing.T) {
	c := &Conn{t: newTransport(t, func(c *Config) { c.Streams = 3 })}
	var links [3]link
	for i := range links {
		links[i].stream = i
		c.links[i].Store(&links[i])
	}
	used := map[int]int{}
	for ch := range uint16(10) {
		if l := c.pickLink(ch, 4096); l.stream != 0 {
			t.Errorf("a short call on channel %d goes by stream %d", ch, l.stream)
		}
		used[c.pickLink(ch, 1<<20).stream]++
	}
	if used[0] != 0 || used[1] != 5 || used[2] != 5 {
		t.Errorf("long calls by stream: %v", used)
	}
	links[0].dead.Store(true)
	if l := c.pickLink(0, 0); l == nil || l.stream == 0 {
		t.Errorf("with the first stream gone: %+v", l)
	}
}

// A connection that is restricted to a rail uses both of its links, and waits rather than take another.
func TestUseRail(t *testing.T) {
	c := &Conn{t: &Transport{cfg: Config{Streams: 4}}}
	for i := range 4 {
		c.links[i].Store(new(link))
	}
	if c.UseRail(2) || !c.UseRail(1) {
		t.Fatal("four links are two rails")
	}
	if c.pickLink(0, 0) != c.links[2].Load() || c.pickLink(7, longPayload) != c.links[3].Load() {
		t.Error("calls use other links than the rail's")
	}
	c.links[2].Store(nil)
	c.links[3].Store(nil)
	if c.pickLink(0, 0) != nil {
		t.Error("a call takes another rail")
	}
}
