//go:build linux && amd64

package main

import (
	"fmt"
	"io"
	"net"
	"time"

	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/guest/pid1"
	"github.com/blixard/blixard/vmm/guest/testparams"
)

// serveNet configures the interfaces, and runs an echo server on TCP port 7. The server listens
// before an address is printed, so a test can connect at once.
func serveNet(out *pid1.Console, nets []boot.Net, p testparams.Params) {
	l, err := net.Listen("tcp4", ":7")
	if err != nil {
		out.Printf("error: network: %v", err)
		return
	}
	for _, n := range nets {
		name, err := pid1.ConfigureInterface(n)
		if err != nil {
			out.Printf("error: network: %v", err)
			continue
		}
		out.Printf("net %s %s", name, n.Addr)
	}
	if p.Dial != "" {
		go dialEcho(out, p)
	}
	for {
		c, err := l.Accept()
		if err != nil {
			time.Sleep(time.Second) // out of descriptors, until connections close
			continue
		}
		go func() {
			defer c.Close()
			_, _ = io.Copy(c, c)
		}()
	}
}

// dialEcho sends a greeting to the echo server at p.Dial on each tick, and prints each success.
func dialEcho(out *pid1.Console, p testparams.Params) {
	once := func() error {
		c, err := net.DialTimeout("tcp4", p.Dial, 3*time.Second)
		if err != nil {
			return err
		}
		defer c.Close()
		_ = c.SetDeadline(time.Now().Add(3 * time.Second))
		word := []byte("greetings from " + p.Name)
		if _, err := c.Write(word); err != nil {
			return err
		}
		back := make([]byte, len(word))
		if _, err := io.ReadFull(c, back); err != nil || string(back) != string(word) {
			return fmt.Errorf("heard %q: %w", back, err)
		}
		return nil
	}
	for ; ; time.Sleep(p.Tick) {
		if once() == nil { // the peer may not be up yet
			out.Printf("reached %s", p.Dial)
		}
	}
}
