package doctor

import (
	"context"
	"os"
	"os/exec"
	"strings"

	"github.com/blixard/blixard/vmm/executor"
	"github.com/blixard/blixard/vmm/network/kernel"
)

func (d doctor) networkMode() executor.NetworkMode {
	return executor.NetworkMode(d.Setting("BLIXARD_NETWORK_MODE", string(d.Config.NetworkMode)))
}

func (d doctor) checkNetwork(ctx context.Context) *check {
	const rootless = "only QEMU's VMs get a network, through sockets"
	mode := d.networkMode()
	switch {
	case mode == executor.NetworkRootless:
		return ok("the node's mode is rootless: %s", rootless)
	case d.ofRoot:
		return ok("'sudo blixard doctor' checks routes and firewalls")
	case os.Geteuid() != 0 && mode != executor.NetworkRoot:
		return ok("without root, %s", rootless)
	}

	if err := kernel.CheckSystem(); err != nil {
		return warning(err.Error()+", so "+rootless, "run the node as root, on a kernel with nftables and /dev/net/tun")
	}
	if legacyPolicyDrops(ctx) {
		return warning("iptables-legacy drops the packets of VMs by its policy",
			"accept packets from the interfaces blx+ and established connections in its chains INPUT and FORWARD, or switch to iptables-nft")
	}
	if firewalldLacksZone(ctx) {
		return warning("firewalld rejects the packets of VMs", "run 'sudo firewall-cmd --permanent --zone=trusted --add-interface=blx+', and reload it")
	}
	if !kernel.HasWireGuardModule() {
		return warning("the kernel has no WireGuard, so traffic between hosts is slower", "install a kernel with the module wireguard")
	}
	return ok("nftables and the kernel's WireGuard")
}

// legacyPolicyDrops reports whether the firewall that preceded nftables is in use, and drops by default.
func legacyPolicyDrops(ctx context.Context) bool {
	if tables, _ := os.ReadFile("/proc/net/ip_tables_names"); !strings.Contains(string(tables), "filter") {
		return false // iptables-legacy would load its modules
	}
	rules, _ := exec.CommandContext(ctx, "iptables-legacy", "-S").Output()
	return strings.Contains(string(rules), "-P FORWARD DROP") && !strings.Contains(string(rules), "-i blx+")
}

// firewalldLacksZone reports whether firewalld runs, and has no zone for Blixard's interfaces.
func firewalldLacksZone(ctx context.Context) bool {
	zones, err := exec.CommandContext(ctx, "firewall-cmd", "--get-active-zones").Output()
	return err == nil && !strings.Contains(string(zones), "blx+")
}
