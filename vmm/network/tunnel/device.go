package tunnel

import (
	"fmt"
	"log/slog"
	"strings"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tun"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// Device is an implementation of WireGuard.
type Device interface {
	Configure(wgtypes.Config) error
	Close() error
}

// OpenKernel returns the device of the kernel's module that has a name.
func OpenKernel(name string) (Device, error) {
	client, err := wgctrl.New()
	if err != nil {
		return nil, fmt.Errorf("connect to the kernel's WireGuard: %w", err)
	}
	return kernelDevice{client, name}, nil
}

type kernelDevice struct {
	*wgctrl.Client
	name string
}

func (d kernelDevice) Configure(c wgtypes.Config) error { return d.ConfigureDevice(d.name, c) }

// OpenUserspace runs wireguard-go in this process. The device encrypts what it reads from packets, and owns packets.
func OpenUserspace(packets tun.Device, bind conn.Bind, log *slog.Logger) Device {
	logger := &device.Logger{
		Verbosef: device.DiscardLogf,
		Errorf:   func(format string, args ...any) { log.Debug("wireguard-go: " + fmt.Sprintf(format, args...)) }, // one for each lost handshake
	}
	return userspaceDevice{device.NewDevice(packets, bind, logger)}
}

type userspaceDevice struct{ device *device.Device }

// Configure speaks the protocol of https://www.wireguard.com/xplatform/. wgctrl would need a socket for it, with
// one path for all network namespaces.
func (d userspaceDevice) Configure(c wgtypes.Config) error {
	var b strings.Builder
	if c.PrivateKey != nil {
		fmt.Fprintf(&b, "private_key=%x\n", c.PrivateKey[:])
	}
	if c.ListenPort != nil {
		fmt.Fprintf(&b, "listen_port=%d\n", *c.ListenPort)
	}
	if c.ReplacePeers {
		b.WriteString("replace_peers=true\n")
	}

	for _, p := range c.Peers {
		fmt.Fprintf(&b, "public_key=%x\n", p.PublicKey[:])
		if p.Remove {
			b.WriteString("remove=true\n")
		}
		if p.Endpoint != nil {
			fmt.Fprintf(&b, "endpoint=%v\n", p.Endpoint)
		}
		for _, allowed := range p.AllowedIPs {
			fmt.Fprintf(&b, "allowed_ip=%v\n", &allowed)
		}
	}

	if err := d.device.IpcSet(b.String()); err != nil {
		return err
	}
	return d.device.Up()
}

func (d userspaceDevice) Close() error {
	d.device.Close()
	return nil
}
