package userspace

import (
	"bytes"
	"os"
	"sync/atomic"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/blixard/blixard/vmm/guest/boot"
)

// tunDevice is what wireguard-go takes for an interface of the kernel.
type tunDevice struct {
	out     chan []byte
	receive func(packet []byte) // must not keep the packet
	events  chan tun.Event      // has none, and is closed with the device
	// pathMTU is the largest packet that reaches all peers, in bytes.
	pathMTU atomic.Int32
}

var _ tun.Device = (*tunDevice)(nil)

func newTunDevice(receive func([]byte)) *tunDevice {
	d := &tunDevice{out: make(chan []byte, queueLength), receive: receive, events: make(chan tun.Event)}
	d.pathMTU.Store(boot.RoutedMTU)
	return d
}

// send queues a copy of a packet for the other hosts, unless the queue is full.
func (d *tunDevice) send(packet []byte) {
	select {
	case d.out <- bytes.Clone(packet):
	default:
	}
}

// Read waits for one packet, and adds those that are already queued.
func (d *tunDevice) Read(buffers [][]byte, sizes []int, offset int) (n int, err error) {
	for {
		select {
		case packet := <-d.out:
			sizes[n] = copy(buffers[n][offset:], packet)
			n++
		case <-d.events:
			return 0, os.ErrClosed
		}
		if n == len(buffers) || len(d.out) == 0 {
			return n, nil
		}
	}
}

func (d *tunDevice) Write(buffers [][]byte, offset int) (int, error) {
	for _, b := range buffers {
		d.receive(b[offset:])
	}
	return len(buffers), nil
}

func (d *tunDevice) Close() error {
	close(d.events)
	return nil
}

func (d *tunDevice) BatchSize() int           { return conn.IdealBatchSize }
func (d *tunDevice) Events() <-chan tun.Event { return d.events }
func (d *tunDevice) File() *os.File           { return nil }
func (d *tunDevice) MTU() (int, error)        { return boot.RoutedMTU, nil }
func (d *tunDevice) Name() (string, error)    { return "userspace", nil }
