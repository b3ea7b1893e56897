package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/storage/blockserver/fusedisk"
	"github.com/blixard/blixard/vmm/testtier"
)

// guestWithTap returns the output of a guest with the tap vm-NAME and some static addresses. more are other arguments of `guest`.
func guestWithTap(name, mac, more string, addresses ...string) string {
	const format = `nixosConfigurations.%[1]s = guest { %[4]s addresses = [ %[3]s ];
		microvm.interfaces = [ { type = "tap"; id = "vm-%[1]s"; mac = %[2]q; } ]; };`
	return fmt.Sprintf(format, name, mac, strings.Trim(fmt.Sprintf("%q", addresses), "[]"), more)
}

const (
	macOfApp = "02:00:00:00:06:01"
	macOfDB  = "02:00:00:00:06:02"
)

// expectInterfaces checks the networks, the addresses and the MAC addresses in the spec of a VM.
func (c *nixCluster) expectInterfaces(name string, want ...string) {
	c.t.Helper()
	vm, _ := c.VM(name)
	var got []string
	for _, nic := range vm.Spec.Interfaces {
		got = append(got, nic.GetNetwork(), nic.Address, nic.Mac)
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		c.t.Errorf("%s has the interfaces %q, want %q", name, got, want)
	}
}

func TestPlanOfMovedTaps(t *testing.T) {
	t.Parallel()
	c := startNixCluster(t, 1)
	const inner = `blixard.networks.inner = { cidr = "10.9.0.0/24"; gateway = "10.9.0.1"; };`
	app := guestWithTap("app", macOfApp, "", "10.9.0.2/24", "fd00::2/64")
	plan := func(outputs string, moves ...string) []string {
		return append([]string{"deploy", "--dry-run", c.projectFlake(outputs), "--move-tap=vm-app=inner"}, moves...)
	}
	const moveDB = "--move-tap=vm-db=inner"

	notes := []string{"the tap vm-app becomes an interface on the network inner, with the addresses 10.9.0.2 and " + macOfApp, "fd00::2"}
	if r := c.Fails(0, notes, plan(inner+app)...); strings.Contains(r.out, "interface vm-app") {
		t.Errorf("the tap is still a tie or a warning: %v", r)
	}

	c.Fails(failure.ExitConflict, []string{"the network does not exist", "blixard network create inner"}, plan(app)...)
	c.Fails(failure.ExitNotFound, []string{"--move-tap vm-db", "vm-app"}, plan(inner+app, moveDB)...)
	c.Fails(failure.ExitConflict, []string{macOfApp + " is already used by the VM app", "guest's configuration"},
		plan(inner+app+guestWithTap("db", macOfApp, "", "10.9.0.3/24"), moveDB)...)
	c.Fails(failure.ExitConflict, []string{"10.9.0.2 is already used by the VM app"},
		plan(inner+app+guestWithTap("db", macOfDB, "", "10.9.0.2/24"), moveDB)...)

	withDHCP := inner + app + guestWithTap("db", macOfDB, "")
	c.Fails(failure.ExitConflict, []string{"no static IPv4 address", "--move-tap vm-db=inner,ADDRESS"}, plan(withDHCP, moveDB)...)
	c.Fails(failure.ExitUsage, []string{"10.8.0.3 is not a usable address of the network inner"}, plan(withDHCP, moveDB+",10.8.0.3")...)
	c.Must(plan(withDHCP, moveDB+",10.9.0.3")...)

	c.Fails(failure.ExitError, []string{"blixard.networks.inner.subnet does not exist"}, plan(`blixard.networks.inner.subnet = "x";`+app)...)
}

func TestPlanAcceptsDomainsBesideATap(t *testing.T) {
	t.Parallel()
	c := startNixCluster(t, 1)
	plan := func(options string) []string {
		outputs := `blixard.vms.app = { domains = [ "app.example.org" ]; ` + options + ` };`
		return []string{"deploy", "--dry-run", c.projectFlake(outputs + guestWithTap("app", macOfApp, "", "192.0.2.20/24"))}
	}

	c.mustPrint([]string{"app new", "is attached to the interface vm-app"}, plan("")...)
	c.Fails(failure.ExitConflict, []string{"the ingress can't reach app"}, plan(`interfaces = [ { network = "none"; } ];`)...)
}

func TestMovedTapFollowsTheFlakeAndReturns(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 1)
	deploy := func(mac, address string, flags ...string) []string {
		const project = `blixard.project = "rack"; blixard.networks.inner = { cidr = "10.9.0.0/24"; labels.a = "b"; };`
		flake := c.projectFlake(project+guestWithTap("app", mac, "", address), append(bootingLines(t), "boot=booted")...)
		return append([]string{"--timeout", "300s", "deploy", "-y", "--no-boot-check", flake}, flags...)
	}
	const newMAC = "02:00:00:00:06:05"

	c.Must(deploy(macOfApp, "10.9.0.2/24")...)
	c.expectInterfaces("app")
	c.expectOutput(`"project":\s*"rack"`, "network", "get", "inner", "-o", "json")
	c.Must(deploy(macOfApp, "10.9.0.2/24", "--move-tap", "vm-app=inner")...)
	c.expectInterfaces("app", "inner", "10.9.0.2", macOfApp)
	c.Fails(failure.ExitConflict, []string{"change both"}, deploy(macOfApp, "10.9.0.5/24")...)
	c.Must(deploy(newMAC, "10.9.0.5/24")...)
	c.expectInterfaces("app", "inner", "10.9.0.5", newMAC)
	c.Must("vm", "update", "app", "--network", "inner")
	c.expectInterfaces("app", "inner", "10.9.0.5", newMAC)

	// With its own tap, the VM needs another interface for a domain.
	c.Must(deploy(newMAC, "10.9.0.5/24", "--move-tap", "vm-app=none")...)
	c.expectInterfaces("app")
	vm, _ := c.VM("app")
	c.Fails(failure.ExitConflict, []string{"--flake"}, "vm", "update", "app", "--domain", "app.example.org")
	c.Must("vm", "update", "app", "--domain", "app.example.org", "--flake", vm.Spec.GetFlake().Ref+"#app")
	vm, _ = c.VM("app")
	c.expectInterfaces("app", "default", "", vm.Spec.GetFlake().GetInterfaceChanges().GetIngress().GetMac())

	c.Must("project", "delete", "-y", "rack")
	c.Fails(failure.ExitNotFound, nil, "network", "get", "inner")
}

// Two guests have met on the bridge of their host n1. The gateway of db is the address of the network itself, as in
// the routed layout of microvm.nix's handbook.
func TestMovedTapsSurviveTheirHost(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	if _, err := exec.LookPath("mkfs.ext4"); err != nil || !fileExists(fusedisk.Device) {
		t.Skip("the test needs FUSE and e2fsprogs")
	}
	t.Parallel()
	o := newOverlay(t, threeHosts...)
	c := &microvmHosts{nixCluster: newNixCluster(t), root: t.TempDir()}
	c.put("bin/systemctl", "#!/bin/sh\nshift 2\nfor unit; do echo ActiveState=inactive; echo; done\n")
	for _, n := range o.nodes {
		c.addNix(n)
		n.Flags = append(n.Flags, "--allow-path", c.root+"/microvms")
		n.Env = append(n.Env, "PATH="+c.root+"/bin:"+os.Getenv("PATH"))
	}
	c.attach(o.Cluster)

	guest := func(name, mac, address, gateway, mask string) string {
		c.put("files/"+name+"/name", "the data of "+name)
		c.put("microvms/"+name+"/data.img", "")
		image := filepath.Join(c.root, "microvms", name, "data.img")
		orPanic(exec.Command("mkfs.ext4", "-q", "-d", c.root+"/files/"+name, image, "16M").CombinedOutput())

		more := fmt.Sprintf(`lines = ''append="$append ip=%s::%s:%s::own:off ifname=own:%s"'';
			microvm.volumes = [ { image = "data.img"; size = 16; fsType = "ext4"; mountPoint = "/var"; } ];`, address, gateway, mask, mac)
		return guestWithTap(name, mac, more, address+"/24")
	}
	flake := c.projectFlake(`blixard.vms.db.interfaces = [ { ports = [ { address = "127.0.0.1"; hostPort = 7007; guestPort = 7; } ]; } ];`+
		guest("app", macOfApp, "10.9.0.2", "10.9.0.1", "255.255.255.0")+guest("db", macOfDB, "10.9.0.3", "10.9.0.0", "255.0.0.0"), bootingLines(t)...)

	rack := o.machines[o.Node(1)]
	rack.Run("ip link add inner type bridge; ip address add 10.9.0.1/24 dev inner; ip link set inner up")
	o.start(&logv1.Settings{LeaseMs: 15_000, RenewMs: 1000})
	outside := netnstest.Address(overlayClient) + ":7"
	serveEchoAt(o.client, outside)

	// The guests that are still on the bridge would lose their host.
	create := []string{"network", "create", "inner", "10.9.0.0/24", "--gateway", "10.9.0.1"}
	c.Fails(failure.ExitConflict, []string{"the node n1", "first stop them all"}, create...)
	rack.Run("ip address flush dev inner")
	c.AwaitOutput("inner", create...)

	deploy := []string{"--timeout", "600s", "deploy", "-y", flake}
	c.Must(append(deploy, "--take-over", "n1:"+c.root+"/microvms", "--move-tap", "vm-app=inner", "--move-tap", "vm-db=inner")...)
	talk := func() {
		t.Helper()
		for name, neighbour := range map[string]string{"app": "10.9.0.3:7", "db": "10.9.0.2:7"} {
			o.guestReaches(name, "tcp4", neighbour)
			o.guestReaches(name, "tcp4", outside)
			c.expectOutput("the data of "+name, "exec", name, "cat", "/var/name")
		}
		o.awaitEcho(o.machines[c.HostOf("app")], "tcp", "10.9.0.2:7")
		o.awaitEcho(o.machines[o.Node(3)], "tcp", "127.0.0.1:7007")
	}
	talk()

	// A reboot of the old host brings the address of its bridge back.
	rack.Run("ip address add 10.9.0.1/24 dev inner")
	c.AwaitOutput("overlaps the network inner", "node", "get", "n1")
	c.mustPrint([]string{"Nothing to change."}, deploy...)
	c.mustPrint([]string{"app survives the loss of a host", "db survives the loss of a host"}, append(deploy, "--copies", "2")...)
	c.AwaitOutput("All VMs would run again", "cluster", "rehearse", "--lose", "any")
	talk()

	o.unplug(o.Node(1))
	for _, name := range []string{"app", "db"} {
		c.Await(name, 2*time.Minute, "has left n1", func(_ *logv1.VM, node string) bool { return node == "n2" || node == "n3" })
	}
	talk()
	t.Logf("app runs on %s, and db on %s", c.HostOf("app").Name, c.HostOf("db").Name)
}
