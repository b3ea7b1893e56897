package e2e

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

func TestFlakeVMHasAgentPortsAndConsole(t *testing.T) {
	t.Parallel()
	checkFlakeGuest(t)
}

func TestRunFlakeVMWithOwnUserNetwork(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	checkFlakeGuest(t, `net="-netdev user,id=own -device virtio-net-device,netdev=own"`)
}

func checkFlakeGuest(t *testing.T, settings ...string) {
	settings = append(settings, bootingLines(t)...)
	c := startNixCluster(t, 1)
	address := fmt.Sprint("127.0.0.1:", freePort(t))
	const mac = "02:00:00:00:00:07" // the test guest has no DHCP client, so its addresses are fixed
	gateway := netip.MustParseAddr(regexp.MustCompile(`"gateway":\s*"(.*?)"`).FindStringSubmatch(c.Must("network", "get", "default", "-o", "json"))[1])
	own := gateway.Next()
	flake := c.writeFlake("one", append(settings, fmt.Sprintf(`append="$append ip=%s::%s:255.255.0.0::cluster0:off ifname=cluster0:%s"`, own, gateway, mac))...)
	c.Must("--timeout", "180s", "vm", "create", "web", "--flake", flake, "--liveness", "agent",
		"--set", fmt.Sprintf("interfaces=[{mac: %q, address: %s, ports: ['%s:7']}]", mac, own, address))
	c.Await("web", bootTimeout, "is healthy", healthIs(logv1.HealthState_HEALTH_STATE_HEALTHY))
	c.expectOutput(`blixard-agent`, "exec", "web", "ls", "/run")
	c.expectOutput(`web-one`, "cp", "web:/proc/sys/kernel/hostname", "-")
	if r := c.RunInput("typed-text\n", "vm", "console", "web"); r.code != 0 {
		t.Error(r)
	}
	c.Eventually(time.Minute, "the console and the port echo", func() error {
		if log := c.Must("logs", "web"); !strings.Contains(log, "typed-text") {
			return fmt.Errorf("the console has %q", log)
		}
		conn, err := net.Dial("tcp", address)
		if err != nil {
			return err
		}
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(10 * time.Second))
		io.WriteString(conn, "ping")
		_, err = io.ReadFull(conn, make([]byte, 4))
		return err
	})
}

// The real runner has a fixed command line, without the arguments that an emulated guest needs.
func TestFlakeVMIsEmulatedWithoutKVM(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 1, func(o *options) {
		change := o.change
		o.change = func(i int, n *Node) { change(i, n); n.Env = append(n.Env, "BLIXARD_KVM=no") }
	})
	boot := append(bootingLines(t), "cmdline='console=ttyS0 quiet panic=-1 reboot=t blixard.name=fixed'")
	c.Must("--timeout", "180s", "vm", "create", "web", "--flake", c.writeFlake("one", boot...), "--liveness", "agent")
	c.Await("web", bootTimeout, "is healthy", healthIs(logv1.HealthState_HEALTH_STATE_HEALTHY))
	c.expectOutput(`tsc_early_khz=.* blixard.name=fixed`, "exec", "web", "cat", "/proc/cmdline")

	c.Must("vm", "create", "package", "--no-wait", "--flake", c.writeFlake("two", append(boot, "extraargs=no")...))
	c.Await("package", bootTimeout, "names the option", messageHas("set microvm.cpu"))
}

func messageHas(words string) func(*logv1.VM, string) bool {
	return func(vm *logv1.VM, _ string) bool { return strings.Contains(vm.String(), words) }
}

func TestFlakeVMWaitsForShareThatHasDisappeared(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	allowed := t.TempDir()
	c := startNixCluster(t, 1, withFlags("--allow-path", allowed))
	share := filepath.Join(allowed, "web", "journal")
	virtiofsd := filepath.Join(allowed, "virtiofsd")
	putFile(t, virtiofsd, "#!/bin/sh\necho the reason of virtiofsd >&2; exit 1\n")
	flake := c.writeFlake("one", append(sleepingLines, "share="+share, "virtiofsd="+virtiofsd)...)
	c.Must("vm", "create", "web", "--no-wait", "--flake", flake)
	c.Await("web", bootTimeout, "shows why virtiofsd has failed", messageHas("the reason of virtiofsd"))
	if err := os.Remove(share); err != nil {
		t.Fatal("the share was not created: ", err)
	}
	c.Await("web", time.Minute, "waits for its share", func(vm *logv1.VM, _ string) bool { return vm.GetStatus().GetReason() == "DiskMissing" })
	c.Await("web", time.Minute, "has tried again", func(vm *logv1.VM, _ string) bool { return vm.Status.Failures >= 3 })
	for _, command := range []string{"get", "explain"} {
		if out := c.Must("vm", command, "web"); !strings.Contains(out, "this host had the share "+share) || strings.Contains(strings.ToLower(out), "crash") {
			t.Errorf("vm %s prints %s", command, out)
		}
	}
}

// A host to which a VM fails over has never seen its share, just as the first host.
func TestFlakeVMWaitsForSharedPathThatIsNotMounted(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	mountPoint := t.TempDir()
	c := startNixCluster(t, 1, withFlags("--allow-path", mountPoint, "--shared-path", mountPoint))
	share := filepath.Join(mountPoint, "web")
	virtiofsd := filepath.Join(t.TempDir(), "virtiofsd")
	putFile(t, virtiofsd, "#!/bin/sh\necho the share is served >&2; exit 1\n")
	c.Must("vm", "create", "web", "--no-wait", "--flake", c.writeFlake("one", append(sleepingLines, "share="+share, "virtiofsd="+virtiofsd)...))

	c.Await("web", bootTimeout, "has tried to start", func(vm *logv1.VM, _ string) bool { return vm.GetStatus().GetFailures() > 0 })
	if fileExists(share) {
		t.Fatal("the host has created an empty share below the mount point")
	}
	c.AwaitOutput("may not be mounted", "vm", "get", "web")

	putFile(t, filepath.Join(share, "data"), "mounted")
	putFile(t, filepath.Join(mountPoint, ".blixard-shared"), "")
	c.Await("web", bootTimeout, "gets its share", messageHas("the share is served"))
}
