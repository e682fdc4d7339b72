package discover

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"time"

	"github.com/jsimonetti/rtnetlink/v2"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Change is a kind of change that may open or close a path to a peer.
type Change uint8

const (
	Listening      Change = iota // the first event: Watch reports all changes from now on
	DeviceAdded                  // an RDMA device was added
	LinkChanged                  // an interface changed, for example by going up or down
	AddressChanged               // an interface got an address, or lost one
	RouteChanged                 // a route through an interface changed
)

func (c Change) String() string {
	return [...]string{"listening", "device added", "link changed", "address changed", "route changed"}[c]
}

// Event is a change that the kernel reported.
type Event struct {
	Change Change
	Netdev string // the affected interface, if any; "" if it no longer exists
}

// Watch calls f for each event in turn until ctx ends, and returns the error of ctx. If the kernel has dropped events,
// f receives a single DeviceAdded in their place.
func Watch(ctx context.Context, f func(Event)) error {
	var both sync.WaitGroup
	defer both.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	events, ended := make(chan Event), make(chan error, 2)
	tell := func(e Event) {
		select {
		case events <- e:
		case <-ctx.Done():
		}
	}
	both.Go(func() { ended <- watchDevices(ctx, tell) })
	both.Go(func() { ended <- watchNetwork(ctx, tell) })
	for ready := 0; ; {
		select {
		case e := <-events:
			if e.Change == Listening {
				if ready++; ready < 2 {
					continue
				}
			}
			f(e)
		case err := <-ended:
			return err
		}
	}
}

// until interrupts reads from a socket when ctx ends.
func until(ctx context.Context, s interface{ SetReadDeadline(time.Time) error }) (stop func() bool) {
	return context.AfterFunc(ctx, func() { _ = s.SetReadDeadline(time.Unix(1, 0)) })
}

func watchDevices(ctx context.Context, tell func(Event)) error {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_KOBJECT_UEVENT)
	if err != nil {
		return fmt.Errorf("discover: watch the devices: %w", err)
	}
	s := os.NewFile(uintptr(fd), "uevents")
	defer s.Close()
	if err := unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: 1}); err != nil {
		return fmt.Errorf("discover: watch the devices: %w", err)
	}
	defer until(ctx, s)()
	tell(Event{Change: Listening})
	for event := make([]byte, 8<<10); ; {
		n, err := s.Read(event)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, unix.ENOBUFS):
			tell(Event{Change: DeviceAdded})
		case err != nil:
			return fmt.Errorf("discover: watch the devices: %w", err)
		case bytes.HasPrefix(event[:n], []byte("add@")) && bytes.Contains(event[:n], []byte("\x00SUBSYSTEM=infiniband\x00")):
			tell(Event{Change: DeviceAdded})
		}
	}
}

func watchNetwork(ctx context.Context, tell func(Event)) error {
	c, err := rtnetlink.Dial(&netlink.Config{Groups: unix.RTMGRP_LINK | unix.RTMGRP_IPV4_IFADDR | unix.RTMGRP_IPV6_IFADDR |
		unix.RTMGRP_IPV4_ROUTE | unix.RTMGRP_IPV6_ROUTE})
	if err != nil {
		return fmt.Errorf("discover: watch the network: %w", err)
	}
	defer c.Close()
	defer until(ctx, c)()
	tell(Event{Change: Listening})
	for {
		ms, _, err := c.Receive()
		failed := new(netlink.OpError)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, unix.ENOBUFS):
			tell(Event{Change: DeviceAdded})
		case errors.As(err, &failed): // other errors are about messages that the library does not know
			return fmt.Errorf("discover: watch the network: %w", err)
		}
		for _, m := range ms {
			switch m := m.(type) {
			case *rtnetlink.LinkMessage:
				tell(Event{LinkChanged, nameOf(m.Index)})
			case *rtnetlink.AddressMessage:
				tell(Event{AddressChanged, nameOf(m.Index)})
			case *rtnetlink.RouteMessage:
				tell(Event{RouteChanged, nameOf(m.Attributes.OutIface)})
			}
		}
	}
}

func nameOf(index uint32) string {
	i, err := net.InterfaceByIndex(int(index))
	if err != nil {
		return ""
	}
	return i.Name
}
