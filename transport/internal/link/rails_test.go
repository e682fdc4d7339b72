package link

import (
	"net/netip"
	"strings"
	"testing"
)

func TestPlanRails(t *testing.T) {
	ports := func(list string) (out []netip.Prefix) {
		for word := range strings.FieldsSeq(list) {
			out = append(out, netip.MustParsePrefix("10.0."+word+"/24"))
		}
		return out
	}
	for _, c := range []struct{ name, client, server, want string }{
		{"two networks", "0.1 1.1", "0.2 1.2", "route 1.1>1.2 route 1.1>1.2"},
		{"another order", "0.1 1.1 2.1", "0.2 2.2 1.2", "route 1.1>1.2 2.1>2.2 route"},
		{"one port to two", "0.1", "0.2 0.3", "route 0.1>0.3 route 0.1>0.3"},
		{"two to two in one network", "0.1 0.4", "0.2 0.3", "route 0.4>0.3 route 0.4>0.3"},
		{"a network for GPUs alone", "0.1 7.1", "5.2 1.2", "route route route route"},
		{"one address on both", "0.1 9.1", "0.2 9.1", "route route route route"},
		{"the client names its devices", "", "0.2 1.2", ""},
	} {
		var plan []string
		for _, r := range planRails(ports(c.client), ports(c.server), 4) {
			if r == (rail{}) {
				plan = append(plan, "route")
			} else {
				plan = append(plan, r.client.String()[5:]+">"+r.server.String()[5:])
			}
		}
		if got := strings.Join(plan, " "); got != c.want {
			t.Errorf("%s: %s, want %s", c.name, got, c.want)
		}
	}
}
