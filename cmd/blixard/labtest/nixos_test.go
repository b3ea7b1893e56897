package labtest

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/blixard/blixard/vmm/testtier"
)

// nixOSInputsEnv has the inputs of testdata/nixos, as for the end-to-end stories: nixpkgs=REF microvm=REF.
const nixOSInputsEnv = "BLIXARD_NIXOS_INPUTS"

// A real NixOS guest boots, answers and stops cleanly under each hypervisor.
func testNixOS(m machine) {
	if os.Getenv(nixOSInputsEnv) == "" {
		m.t.Skipf("%s is not set: see docs/dev/tests.md", nixOSInputsEnv)
	}
	m.ensurePackage()
	m.run("command -v nix || " + apt + "install nix-bin >/tmp/apt.log")
	m.run("id microvm || useradd --system --gid kvm microvm")
	m.deleteNode()
	defer m.deleteNode()
	m.run("blixard cluster init --allow nix --advertise 10.9.0.1:7946 " + cautiousLease)
	laptop := connectLaptop(m, "10.9.0.1:7946")

	m.forEachHypervisor(func(m machine, hypervisor string) {
		flake := writeNixOSFlake(m, hypervisor)
		defer m.succeeds("blixard vm delete --yes greeter")
		defer func() {
			if m.t.Failed() {
				m.run("blixard events --vm greeter; blixard logs -n 60 greeter || true")
			}
		}()

		laptop.run(m, "deploy", "--yes", "--build-here", "--boot-timeout", commandTimeout.String(), flake)
		m.expect(hypervisor, "for p in $("+listGuests+"); do readlink /proc/$p/exe; done")
		m.await("^hello from NixOS$", fetch("127.0.0.1", 8084))
		m.expect("^ID=nixos$", "blixard exec greeter cat /etc/os-release")
		m.expect("^ext4$", "blixard exec greeter findmnt -no FSTYPE /var")

		m.run("blixard --timeout 5m vm stop greeter")
		m.expect(`goodbye from NixOS(?s:.*)reboot: (Power down|Restarting system)`, "blixard logs -n 300 greeter | grep -a -e goodbye -e reboot:")
		if matches("(?i)kill|panic", m.run("blixard events --vm greeter | tail -n 4")) {
			m.t.Error("the guest has not ended by itself")
		}

		if hypervisor == "firecracker" { // which has no power-off of its own
			m.run("blixard --timeout 10m vm start greeter")
			m.await("", "blixard exec greeter true")
			guest := m.run(listGuests)
			m.run("blixard exec greeter systemctl --no-block poweroff")
			m.await("", "test ! -e /proc/"+guest)
		}
	})
}

// writeNixOSFlake returns a directory with the locked flake of testdata/nixos.
func writeNixOSFlake(m machine, hypervisor string) string {
	m.t.Helper()
	template, err := os.ReadFile("testdata/nixos/flake.nix")
	if err != nil {
		m.t.Fatal(err)
	}
	text := string(template)
	for _, setting := range append(strings.Fields(os.Getenv(nixOSInputsEnv)), "hypervisor="+hypervisor) {
		name, value, _ := strings.Cut(setting, "=")
		text = strings.ReplaceAll(text, "@"+name+"@", value)
	}

	dir := m.t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "flake.nix"), []byte(text), 0o644); err != nil {
		m.t.Fatal(err)
	}
	m.runOutside(exec.Command(testtier.Nix(m.t), "--extra-experimental-features", "nix-command flakes", "flake", "lock", dir))
	return dir
}

// laptop is a client on the computer that runs the lab. Its Nix evaluates and builds, which would take hours under emulation.
type laptop struct {
	program string
	env     []string
}

// connectLaptop builds a client, and gives it a token and a tunnel to an address in the machine.
func connectLaptop(m machine, server string) laptop {
	m.t.Helper()
	dir := m.t.TempDir()
	m.runOutside(exec.Command("go", "build", "-o", dir, ".."))

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		m.t.Fatal(err)
	}
	entrance := listener.Addr().String()
	listener.Close()

	// The tunnel belongs to root's SSH connection, which stays open.
	if out, err := m.lab("root", m.number, "-O", "forward", "-L", entrance+":"+server); err != nil {
		m.t.Fatalf("open a tunnel: %v\n%s", err, out)
	}
	m.t.Cleanup(func() { _, _ = m.lab("root", m.number, "-O", "cancel", "-L", entrance+":"+server) })

	token := regexp.MustCompile(`blx4\.\S+`).FindString(m.run("blixard token create laptop --role admin"))
	return laptop{
		program: filepath.Join(dir, "blixard"),
		env: []string{
			"BLIXARD_TOKEN=" + token, "BLIXARD_SERVER=" + entrance, "BLIXARD_NIX=" + testtier.Nix(m.t),
			"BLIXARD_TIMEOUT=" + (2 * commandTimeout).String(), "XDG_STATE_HOME=" + m.t.TempDir(),
		},
	}
}

func (l laptop) run(m machine, args ...string) {
	m.t.Helper()
	cmd := exec.Command(l.program, args...)
	cmd.Env = append(os.Environ(), l.env...)
	m.runOutside(cmd)
}

// runOutside runs a command that must succeed on the computer that runs the lab.
func (m machine) runOutside(cmd *exec.Cmd) {
	m.t.Helper()
	start := time.Now()
	out, err := cmd.CombinedOutput()
	m.t.Logf("outside (%.0f s): %s\n%s", time.Since(start).Seconds(), cmd, out)
	if err != nil {
		m.t.Fatal(err)
	}
}
