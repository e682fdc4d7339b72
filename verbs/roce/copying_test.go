package roce_test

import (
	"errors"
	"net/netip"
	"testing"

	"rfs/verbs"
	"rfs/verbs/roce"
	"rfs/verbs/roce/rocetest"
	"rfs/verbs/roce/udp"
)

// lenders are carriers that count the regions which they get to know.
type lenders struct {
	roce.Carriers
	regions int
}

type lender struct {
	roce.Carrier
	of *lenders
}

func (l *lenders) Open(name string) (roce.Carrier, error) {
	c, err := l.Carriers.Open(name)
	return lender{c, l}, err
}

func (l lender) Lend([]byte) { l.of.regions++ }

func TestCopyingKeepsMemoryFromTheCarrier(t *testing.T) {
	addr := rocetest.Loopback(0)
	carriers := &lenders{Carriers: udp.Carriers{Addrs: []netip.Addr{addr}}}
	lending := roce.New(carriers)
	for want, p := range []verbs.Provider{lending.Copying(), lending} {
		d, err := p.Open(addr.String())
		if err != nil {
			t.Fatal(err)
		}
		pd, err := d.AllocPD()
		if err != nil {
			t.Fatal(err)
		}
		mr, err := pd.RegMR(make([]byte, 4096), verbs.LocalWrite|verbs.RemoteRead|verbs.RemoteWrite)
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(mr.Dereg(), pd.Dealloc(), d.Close()); err != nil || carriers.regions != want {
			t.Errorf("the carrier knows %d regions, want %d: %v", carriers.regions, want, err)
		}
	}
}
