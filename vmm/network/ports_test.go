package network

import (
	"fmt"
	"net"
	"os"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestPortInUseErrorNamesProcess(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp4", "127.0.0.3:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	u, err := net.ListenPacket("udp4", "127.0.0.3:0")
	if err != nil {
		t.Fatal(err)
	}
	defer u.Close()
	spec := func(p *logv1.PortForward) *logv1.VMSpec {
		return &logv1.VMSpec{Source: &logv1.VMSpec_Flake{Flake: &logv1.Flake{Config: &logv1.MicrovmConfig{Ports: []*logv1.PortForward{p}}}}}
	}
	tcp, udp := uint32(l.Addr().(*net.TCPAddr).Port), uint32(u.LocalAddr().(*net.UDPAddr).Port)
	me := fmt.Sprintf("(pid %d)", os.Getpid())
	for _, c := range []struct {
		port  *logv1.PortForward
		words []string
	}{
		{&logv1.PortForward{HostPort: tcp}, []string{fmt.Sprintf("TCP port %d of its host", tcp), me, "microvm.forwardPorts"}},
		{&logv1.PortForward{HostPort: tcp, Address: "127.0.0.3"}, []string{fmt.Sprintf("TCP port %d at 127.0.0.3", tcp), me}},
		{&logv1.PortForward{HostPort: udp, Protocol: logv1.Protocol_PROTOCOL_UDP}, []string{fmt.Sprintf("UDP port %d", udp), me}},
		{&logv1.PortForward{HostPort: tcp, Address: "127.0.0.4"}, nil},
		{&logv1.PortForward{HostPort: 1, Address: "192.0.2.77"}, []string{"can't be opened"}},
	} {
		err := CheckPortsFree(spec(c.port))
		if (err == nil) != (c.words == nil) {
			t.Errorf("%v: %v", c.port, err)
		}
		for _, w := range c.words {
			if err == nil || !strings.Contains(err.Error(), w) {
				t.Errorf("%v: %v, without %q", c.port, err, w)
			}
		}
	}
}
