// Package doctor checks whether this machine has what VMs need. The checks leave nothing changed, and need no running node.
package doctor

import (
	"context"
	"fmt"
	"os"
	"runtime"

	"github.com/blixard/blixard/cmd/blixard/local"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type check = blixardv1.MachineCheck

// doctor examines the node that this user's commands would use.
type doctor struct {
	*local.Machine
	// ofRoot is true if the caller is a normal user, and the node is the service of the machine.
	ofRoot bool
}

// Examine runs all checks for a node. If a normal user has no node of their own, Examine checks that of the machine,
// if there is one.
func Examine(ctx context.Context, m *local.Machine) *blixardv1.MachineReport {
	d := doctor{Machine: m}
	system := local.SystemMachine()
	isUserWithoutNode := os.Geteuid() != 0 && !m.Exists()
	if isUserWithoutNode && system.Service.IsEnabled(ctx) {
		d = doctor{Machine: system, ofRoot: true}
	}

	report := new(blixardv1.MachineReport)
	add := func(name string, c *check) {
		c.Name = name
		report.Checks = append(report.Checks, c)
	}

	add("config", d.checkConfig())
	if d.Config.IsHost() {
		add("kvm", d.checkKVM())
		add("qemu", checkQEMU(ctx))
		add("agent", checkAgent())
		add("kernel", d.checkKernel())
		add("mke2fs", checkMke2fs())
		add("nix", d.checkNix())
		add("restic", d.checkRestic())
		add("cgroups", d.checkCgroups())
		add("freezer", d.checkFreezer(ctx))
		add("network", d.checkNetwork(ctx))
		add("firewall", d.checkForwarding())
		add("published", d.checkPublished(ctx))
	} else {
		add("role", ok("this %s machine can be a server, and runs no VMs", runtime.GOARCH))
		add("restic", d.checkRestic())
	}
	add("service", d.checkService(ctx))
	if d.ofRoot {
		add("access", checkAccess())
	}
	add("address", d.checkAddress(ctx))
	add("port", d.checkPort(ctx))
	add("clock", checkClock())
	add("disk", checkDisk(d.Config.DataDir))
	add("sync", checkSync(d.Config.DataDir))
	return report
}

// nodeRunsAsRoot reports whether the daemon of the examined node is a process of root.
func (d doctor) nodeRunsAsRoot() bool { return d.ofRoot || os.Geteuid() == 0 }

func ok(format string, args ...any) *check {
	return &check{Result: blixardv1.CheckResult_CHECK_RESULT_OK, Message: fmt.Sprintf(format, args...)}
}

func warning(message, advice string) *check {
	return &check{Result: blixardv1.CheckResult_CHECK_RESULT_WARNING, Message: message, Advice: advice}
}

func failed(message, advice string) *check {
	return &check{Result: blixardv1.CheckResult_CHECK_RESULT_FAILED, Message: message, Advice: advice}
}
