//go:build linux && amd64

package main

import (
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
	listener, datagrams, err := listenForEcho(interfaces)
	if err != nil {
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
	if p.Diary != "" {
		go serveDiary(out, p.Diary)
	}

	go echoDatagrams(datagrams)
	serveConnections(listener, echoStream)
}

func listenForEcho(interfaces *pid1.Interfaces) (net.Listener, net.PacketConn, error) {
	// Go tests ::1 before it listens on IPv6.
	if _, err := interfaces.Configure([]boot.Net{pid1.Loopback}); err != nil {
		return nil, nil, err
	}
	listener, err := net.Listen("tcp", ":7")
	if err != nil {
		return nil, nil, err
	}
	datagrams, err := net.ListenPacket("udp", ":7")
	return listener, datagrams, err
}

// serveConnections calls serve for each connection in a goroutine of its own, and never returns.
func serveConnections(listener net.Listener, serve func(net.Conn)) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			time.Sleep(time.Second) // out of descriptors, until connections close
			continue
		}
		go func() {
			defer conn.Close()
			serve(conn)
		}()
	}
}

// configureNet configures the interfaces that are new or have changed, and prints them.
func configureNet(out *pid1.Console, interfaces *pid1.Interfaces, nets []boot.Net) {
	changed, err := interfaces.Configure(nets)
	if err != nil {
		out.Printf("error: network: %v", err)
	} else if len(changed) > 0 {
		if err := writeResolvConf(nets); err != nil {
			out.Printf("error: network: %v", err)
		}
	}

	for _, device := range changed {
		out.Printf("net %s %s", device.Name, device.Addr)
	}
}

func writeResolvConf(nets []boot.Net) error {
	if err := os.MkdirAll("/etc", 0o755); err != nil {
		return err
	}
	return os.WriteFile("/etc/resolv.conf", []byte(boot.ResolvConf(nets)), 0o644)
}

func echoStream(conn net.Conn) {
	// With a plain reader, Copy doesn't use splice, which would need two more descriptors.
	plainReader := struct{ io.Reader }{conn}
	_, _ = io.Copy(conn, plainReader) // the client notices a failure
}

func echoDatagrams(conn net.PacketConn) {
	datagram := make([]byte, 1<<16)
	for {
		if n, from, err := conn.ReadFrom(datagram); err == nil {
			_, _ = conn.WriteTo(datagram[:n], from) // datagrams may be lost
		}
	}
}

// dialEcho sends a greeting to the echo server at p.Dial on each tick, and prints each success.
func dialEcho(out *pid1.Console, p testparams.Params) {
	for {
		if _, err := greet(net.Dialer{}, "tcp", p.Dial); err == nil { // the peer may not be up yet
			out.Printf("reached %s", p.Dial)
		}
		time.Sleep(p.Tick)
	}
}

// holdEcho greets the echo server at p.Hold on each tick, and prints each success. The first failure of the connection is final.
func holdEcho(out *pid1.Console, p testparams.Params) {
	conn, err := net.DialTimeout("tcp", p.Hold, greetTimeout)
	for err != nil { // the peer may not be up yet
		time.Sleep(p.Tick)
		conn, err = net.DialTimeout("tcp", p.Hold, greetTimeout)
	}

	for {
		if err := exchangeGreeting(conn); err != nil {
			out.Printf("error: hold: %v", err)
			return
		}
		out.Printf("held %s", p.Hold)
		time.Sleep(p.Tick)
	}
}

// runDial greets an echo server once, and prints the address that has answered. A third argument is the source
// address for UDP, which the guest need not have.
func runDial(args []string) error {
	if len(args) != 2 && len(args) != 3 {
		return errors.New("want a network, such as tcp6 or udp4, and HOST:PORT")
	}
	var dialer net.Dialer
	if len(args) == 3 {
		dialer.LocalAddr = &net.UDPAddr{IP: net.ParseIP(args[2])}
		dialer.Control = allowAnySource
	}

	peer, err := greet(dialer, args[0], args[1])
	if err != nil {
		return err
	}
	fmt.Println("reached", peer)
	return nil
}

// allowAnySource lets a socket bind to an address that the guest doesn't have.
func allowAnySource(_, _ string, conn syscall.RawConn) error {
	return conn.Control(func(fd uintptr) {
		_ = syscall.SetsockoptInt(int(fd), syscall.SOL_IP, syscall.IP_TRANSPARENT, 1) // after a failure, bind fails
	})
}

const greetTimeout = 3 * time.Second

// greet sends a greeting to an echo server, checks the answer, and returns the server's address.
func greet(dialer net.Dialer, network, address string) (net.Addr, error) {
	dialer.Timeout = greetTimeout
	conn, err := dialer.Dial(network, address)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(greetTimeout))
	return conn.RemoteAddr(), exchangeGreeting(conn)
}

func exchangeGreeting(conn net.Conn) error {
	const greeting = "greetings"
	if _, err := io.WriteString(conn, greeting); err != nil {
		return err
	}
	back := make([]byte, len(greeting))
	if _, err := io.ReadFull(conn, back); err != nil || string(back) != greeting {
		return fmt.Errorf("received %q: %w", back, err)
	}
	return nil
}
