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
		return nil, err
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
	line := func(wanted bool, format string, args ...any) {
		if wanted {
			fmt.Fprintf(&b, format+"\n", args...)
		}
	}
	if c.PrivateKey != nil {
		line(true, "private_key=%x", c.PrivateKey[:])
	}
	if c.ListenPort != nil {
		line(true, "listen_port=%d", *c.ListenPort)
	}
	line(c.ReplacePeers, "replace_peers=true")
	for _, p := range c.Peers {
		line(true, "public_key=%x", p.PublicKey[:])
		line(p.Remove, "remove=true")
		line(p.Endpoint != nil, "endpoint=%v", p.Endpoint)
		for _, allowed := range p.AllowedIPs {
			line(true, "allowed_ip=%v", &allowed)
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
