//go:build linux && amd64

package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"syscall"
	"time"

	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/guest/pid1"
	"github.com/blixard/blixard/vmm/guest/testparams"
)

// serveNet configures the interfaces, and runs an echo server on TCP and UDP port 7. The server listens
// before an address is printed, so a test can connect at once.
func serveNet(out *pid1.Console, interfaces *pid1.Interfaces, nets []boot.Net, p testparams.Params) {
	_, loErr := interfaces.Configure([]boot.Net{pid1.Loopback}) // Go tests ::1 before it listens on IPv6
	l, tcpErr := net.Listen("tcp", ":7")
	datagrams, udpErr := net.ListenPacket("udp", ":7")
	if err := cmp.Or(loErr, tcpErr, udpErr); err != nil {
		out.Printf("error: network: %v", err)
		return
	}
	configureNet(out, interfaces, nets)
	if p.Dial != "" {
		go dialEcho(out, p)
	}
	if p.Hold != "" {
		go holdEcho(out, p)
	}
	if p.Records != "" {
		go serveRecords(out, p)
	}
	go echoDatagrams(datagrams)
	for {
		c, err := l.Accept()
		if err != nil {
			time.Sleep(time.Second) // out of descriptors, until connections close
			continue
		}
		go func() {
			defer c.Close()
			_, _ = io.Copy(c, struct{ io.Reader }{c}) // splice would need two more descriptors
		}()
	}
}

// configureNet configures the interfaces that are new or have changed, and prints them.
func configureNet(out *pid1.Console, interfaces *pid1.Interfaces, nets []boot.Net) {
	changed, err := interfaces.Configure(nets)
	if err == nil && len(changed) > 0 {
		err = cmp.Or(os.MkdirAll("/etc", 0o755), os.WriteFile("/etc/resolv.conf", []byte(boot.ResolvConf(nets)), 0o644))
	}
	if err != nil {
		out.Printf("error: network: %v", err)
	}
	for _, i := range changed {
		out.Printf("net %s %s", i.Name, i.Addr)
	}
}

func echoDatagrams(c net.PacketConn) {
	for b := make([]byte, 1<<16); ; {
		if n, from, err := c.ReadFrom(b); err == nil {
			_, _ = c.WriteTo(b[:n], from)
		}
	}
}

// dialEcho sends a greeting to the echo server at p.Dial on each tick, and prints each success.
func dialEcho(out *pid1.Console, p testparams.Params) {
	for ; ; time.Sleep(p.Tick) {
		if _, err := greet(net.Dialer{}, "tcp", p.Dial); err == nil { // the peer may not be up yet
			out.Printf("reached %s", p.Dial)
		}
	}
}

// holdEcho greets the echo server at p.Hold on each tick, and prints each success. The first failure of the connection is final.
func holdEcho(out *pid1.Console, p testparams.Params) {
	c, err := net.DialTimeout("tcp", p.Hold, greetTimeout)
	for ; err != nil; time.Sleep(p.Tick) { // the peer may not be up yet
		c, err = net.DialTimeout("tcp", p.Hold, greetTimeout)
	}
	for ; err == nil; time.Sleep(p.Tick) {
		if err = exchangeGreeting(c); err == nil {
			out.Printf("held %s", p.Hold)
		}
	}
	out.Printf("error: hold: %v", err)
}

// runDial greets an echo server once, and prints the address that has answered. A third argument is the source
// address for UDP, which the guest need not have.
func runDial(args []string) error {
	var dialer net.Dialer
	switch len(args) {
	case 2:
	case 3:
		dialer.LocalAddr = &net.UDPAddr{IP: net.ParseIP(args[2])}
		dialer.Control = func(_, _ string, c syscall.RawConn) error {
			return c.Control(func(fd uintptr) { _ = syscall.SetsockoptInt(int(fd), syscall.SOL_IP, syscall.IP_TRANSPARENT, 1) }) // or bind fails
		}
	default:
		return errors.New("want a network, such as tcp6 or udp4, and HOST:PORT")
	}
	peer, err := greet(dialer, args[0], args[1])
	if err == nil {
		fmt.Println("reached", peer)
	}
	return err
}

const greetTimeout = 3 * time.Second

// greet sends a greeting to an echo server, checks the answer, and returns the server's address.
func greet(dialer net.Dialer, network, address string) (net.Addr, error) {
	dialer.Timeout = greetTimeout
	c, err := dialer.Dial(network, address)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(greetTimeout))
	return c.RemoteAddr(), exchangeGreeting(c)
}

func exchangeGreeting(c net.Conn) error {
	const greeting = "greetings"
	if _, err := io.WriteString(c, greeting); err != nil {
		return err
	}
	back := make([]byte, len(greeting))
	if _, err := io.ReadFull(c, back); err != nil || string(back) != greeting {
		return fmt.Errorf("received %q: %w", back, err)
	}
	return nil
}
