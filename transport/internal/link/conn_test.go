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
