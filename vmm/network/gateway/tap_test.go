package gateway

import (
	"bytes"
	"cmp"
	"context"
	"net"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/testtier"
)

// clients are real DHCP clients. Each script ends when its client has a lease, and prints what the client has learned.
var clients = []struct {
	program, script string
	want            []string
}{
	{
		"busybox", `busybox udhcpc -i eth0 -q -O mtu -O search -s /run/print`,
		[]string{"ip=10.211.0.5", "mask=22", "router=10.211.0.1", "dns=10.211.0.1", "mtu=1420", "search=shop.blixard.internal", "hostname=db"},
	},
	{
		"dhclient", `
			until ip -6 addr show eth0 -tentative | grep -q fe80; do sleep 0.1; done
			for family in 4 6; do dhclient -$family -1 -cf /dev/null -lf /run/leases$family --no-pid -sf /run/print eth0; done`,
		[]string{"new_ip_address=10.211.0.5", "new_routers=10.211.0.1", "new_domain_name=shop.blixard.internal", "new_ip6_address=fd00:1:2:3::5"},
	},
	{
		"/lib/systemd/systemd-networkd", `
			mount -t sysfs -o ro sysfs /sys # as in a container, so that networkd does not wait for udev
			mount -t tmpfs tmpfs /etc/systemd
			mkdir -p /etc/systemd/network /run/systemd/netif && chown systemd-network /run/systemd/netif
			printf '[Match]\nName=eth0\n[Network]\nDHCP=yes\n[DHCPv4]\nUseMTU=yes\nUseDomains=yes\nUseHostname=no\n' >/etc/systemd/network/eth0.network
			/lib/systemd/systemd-networkd &
			until ip addr | grep -q 'inet6 fd00' && grep -qs DOMAINS=shop /run/systemd/netif/links/*; do sleep 0.1; done
			ip addr; ip route; ip -6 route; cat /run/systemd/netif/links/*`,
		[]string{
			"mtu 1420", "inet 10.211.0.5/22", "inet6 fd00:1:2:3::5/128", "default via 10.211.0.1", "default via fe80::1", "fd00:1:2:3::/64 via fe80::1",
			"DNS=10.211.0.1", "DOMAINS=shop.blixard.internal",
		},
	},
}

const prepareGuest = `set -e; read -r _; mount -t tmpfs tmpfs /run; printf '#!/bin/sh\nenv\n' >/run/print; chmod +x /run/print; ip link set eth0 up; `

func TestRealClientsGetTheirConfiguration(t *testing.T) {
	for _, c := range clients {
		t.Run(c.program, func(t *testing.T) {
			t.Parallel()
			if _, err := exec.LookPath(c.program); err != nil {
				t.Skip(err)
			}
			out := runInGuest(t, prepareGuest+c.script)
			for _, want := range c.want {
				if !strings.Contains(out, want) {
					t.Errorf("%q is missing in:\n%s", want, out)
				}
			}
		})
	}
}

// runInGuest runs a script in namespaces of its own. Their interface eth0 leads to ServeTap.
func runInGuest(t *testing.T, script string) string {
	testtier.SkipIfQuick(t, "root")
	runtime.LockOSThread() // the thread ends with the test
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Skipf("a network namespace needs root: %v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var out bytes.Buffer
	guest := exec.CommandContext(ctx, "sh", "-c", script)
	guest.Stdout = &out
	guest.Stderr = &out
	guest.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNET | unix.CLONE_NEWPID | unix.CLONE_NEWUTS, Unshareflags: unix.CLONE_NEWNS}
	start, err := guest.StdinPipe()
	if err := cmp.Or(err, guest.Start()); err != nil {
		t.Fatal(err)
	}
	tap := &netlink.Veth{
		LinkAttrs: netlink.LinkAttrs{Name: "tap", HardwareAddr: MAC, Flags: net.FlagUp, TxQLen: -1}, PeerTxQLen: -1,
		PeerName: "eth0", PeerHardwareAddr: db.MAC, PeerNamespace: netlink.NsPid(guest.Process.Pid),
	}
	if err := netlink.LinkAdd(tap); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() {
		_, _ = start.Write([]byte("\n"))
		ended <- guest.Wait()
		cancel()
	}()
	if err := cmp.Or(db.ServeTap(ctx, tap.Index), <-ended); err != nil {
		t.Fatalf("%v:\n%s", err, &out)
	}
	return out.String()
}
