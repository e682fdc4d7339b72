//go:build !(dpdk && cgo && linux)

package dpdk

import (
	"errors"
	"fmt"
	"time"
	"unsafe"
)

// Built is true when DPDK is compiled in.
const Built = false

var (
	errNone = fmt.Errorf("dpdk: this binary was built without DPDK (tag dpdk, cgo, Linux, headers of libdpdk): %w", errors.ErrUnsupported)
	shinfo  unsafe.Pointer
)

// Port is an Ethernet device.
type Port uint16

// Pool is a pool of mbufs.
type Pool struct{}

func Load() error                     { return errNone }
func Init([]string) error             { return errNone }
func RuntimeDir() string              { return "" }
func VirtualAddresses() bool          { return false }
func RegisterThread() error           { return errNone }
func UnregisterThread()               {}
func Probe(string) error              { return errNone }
func PortByName(string) (Port, error) { return 0, errNone }

func (Port) Remove() error                      { return errNone }
func (Port) Info() (Info, error)                { return Info{}, errNone }
func (Port) MAC() ([6]byte, error)              { return [6]byte{}, errNone }
func (Port) Configure(int, bool) error          { return errNone }
func (Port) SetMTU(int) error                   { return errNone }
func (Port) SetupQueues(int, int, *Pool) error  { return errNone }
func (Port) Start() error                       { return errNone }
func (Port) Stop() error                        { return errNone }
func (Port) Link() (bool, int, error)           { return false, 0, errNone }
func (Port) Removed() bool                      { return true }
func (Port) Missed() int64                      { return 0 }
func (Port) Receive([]*Mbuf, time.Duration) int { return 0 }
func (Port) Send([]*Mbuf, time.Duration) int    { return 0 }
func (Port) Register([]byte, int) error         { return errNone }
func (Port) Unregister([]byte) error            { return errNone }

func NewPool(string, int, int, int, int) (*Pool, error) { return nil, errNone }
func (*Pool) Close()                                    {}
func (*Pool) Get([]*Mbuf) bool                          { return false }
func Free([]*Mbuf)                                      {}
func NewBurst(int) []*Mbuf                              { return nil }
