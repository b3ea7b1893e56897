package netnstest

import (
	"bufio"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/vmm/testtier"
)

// System runs Debian's ufw, firewalld and Docker in a Namespace. It has its own /etc, /run and processes, so these
// programs change nothing outside, and end with the test.
type System struct {
	namespace *Namespace
	pid       int // of unshare
}

// bootSystem gets the unpacked packages and an empty directory. It lasts until its input ends.
const bootSystem = `
mount -t tmpfs none "$2"; mkdir "$2/etc" "$2/work"
mount -t overlay none -o "lowerdir=$1/etc:/etc,upperdir=$2/etc,workdir=$2/work" /etc
mount -t overlay none -o "lowerdir=$1/usr:/usr" /usr
mount -t tmpfs -o mode=755 none /run; mount -t tmpfs none /var/log
cp /usr/share/ufw/iptables/*.rules /usr/share/ufw/ufw.conf /etc/ufw
echo ready; read -r end`

// Scripts for System.Run that start a program. The firewalls admit the port of a node, as docs/spec/networks.md advises.
const (
	StartUfw       = "ufw allow 7946; ufw --force enable"
	StartFirewalld = "mkdir /run/dbus; dbus-daemon --system; firewalld --nofork --nopid >/var/log/out 2>&1 & " +
		"timeout 120 sh -c 'until firewall-cmd --state; do sleep 0.2; done'; firewall-cmd --permanent --add-service blixard; firewall-cmd --reload"
	StartDocker = "dockerd --data-root /run/docker-data --storage-driver vfs >/var/log/docker 2>&1 & " +
		"timeout 120 sh -c 'until docker version; do sleep 0.2; done'"
)

// NewSystem returns a system in which nothing runs yet. The test is skipped without the programs.
func (n *Namespace) NewSystem() *System {
	n.t.Helper()
	packages := filepath.Join(testtier.CacheDir(), "firewalls")
	for _, program := range []string{packages + "/usr/sbin/ufw", "dockerd"} {
		if _, err := exec.LookPath(program); err != nil {
			n.t.Skipf("there is no %s: run scripts/setup --slow", program)
		}
	}

	boot := exec.Command("unshare", "--mount-proc", "--pid", "--fork", "sh", "-ec", bootSystem, "sh", packages, n.t.TempDir())
	input, _ := boot.StdinPipe() // Start fails too without free descriptors
	output, _ := boot.StdoutPipe()
	boot.Stderr = boot.Stdout
	if err := n.Do(boot.Start); err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() {
		_ = input.Close()
		_ = boot.Wait()
	})

	if line, _ := bufio.NewReader(output).ReadString('\n'); line != "ready\n" {
		n.t.Fatalf("start a system: %s", line)
	}
	return &System{n, boot.Process.Pid}
}

// Run runs a shell script as root, and fails the test after an error. The script may use sudo.
func (s *System) Run(script string) string {
	s.namespace.t.Helper()
	namespaces := fmt.Sprintf("/proc/%d/ns/", s.pid)
	output, err := exec.Command("nsenter", "--net="+namespaces+"net", "--mount="+namespaces+"mnt", "--pid="+namespaces+"pid_for_children",
		"sh", "-ec", `sudo() { "$@"; }; `+script).CombinedOutput()
	if err != nil {
		s.namespace.t.Fatalf("%s: %v: %s", script, err, output)
	}
	return strings.TrimSpace(string(output))
}
