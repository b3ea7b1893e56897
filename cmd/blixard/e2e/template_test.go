package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/vmm/testtier"
)

func (c *Cluster) isFromTemplate(name string) bool {
	return strings.Contains(c.Must("vm", "get", name), "Started from a template")
}

// restartFromTemplate restarts a VM until it has started from a template.
func (c *Cluster) restartFromTemplate(name string) {
	c.t.Helper()
	c.Eventually(bootTimeout, name+" starts from a template", func() error {
		c.Must("exec", name, "sh", "-c", "true")
		if c.isFromTemplate(name) {
			return nil
		}
		time.Sleep(5 * time.Second)
		c.Must("vm", "restart", name)
		return errors.New("the VM has booted")
	})
}

// runIdle starts a VM that stops at once when asked.
func (c *Cluster) runIdle(name, image string, flags ...string) {
	c.t.Helper()
	c.Must(append(append([]string{"run", "-d", "--name", name}, flags...), image, "sh", "-c", "trap 'exit 7' TERM; echo started >>/starts; sleep 9999 & wait")...)
}

// ownTemplates keeps the templates of each node in its data directory.
func ownTemplates(o *options) {
	o.change = func(_ int, n *Node) { n.Env = append(n.Env, "BLIXARD_TEMPLATE_DIR=") }
}

func templatesOf(n *Node) []string {
	return orPanic(filepath.Glob(filepath.Join(n.DataDir, "host", "templates", "*.template")))
}

// checkOwnIdentities fails without the reseed, because the boot id has the first random bytes of a guest.
// If no clock were set, all guests would have the boot time of their template.
func checkOwnIdentities(c *Cluster, image string) {
	const script = `date +%s; cat /proc/sys/kernel/random/boot_id /etc/machine-id /sys/class/net/eth0/address; hostname; hostname -i; od -An -N8 -tx8 /dev/urandom
		sed -n "s/^btime //p" /proc/stat; sleep 2`
	seen := map[string]bool{}
	for _, name := range []string{"a", "b", "c"} {
		c.runIdle(name, image)
		c.restartFromTemplate(name)
		before := time.Now().Unix()
		values := strings.Fields(c.Must("exec", name, "sh", "-c", script))
		if now := orPanic(strconv.ParseInt(values[0], 10, 64)); now < before-60 || now > time.Now().Unix() || len(values) != 8 {
			c.t.Errorf("at %d, %s has %q", before, name, values)
		}
		for _, v := range values[1:] {
			if seen[v] {
				c.t.Errorf("two VMs have %s", v)
			}
			seen[v] = true
		}
	}
	c.expectOutput(`^root 1 \d+ write back\nwritable-layer 0 41943040 write back\n`, "exec", "a", "sh", "-c",
		`for d in /sys/block/vd*; do echo $(cat $d/serial) $(cat $d/ro $d/size $d/queue/write_cache); done`)
	c.expectOutput(`^50000\n50000\n$`, "exec", "a", "cat", "/proc/1/timerslack_ns", "/proc/self/timerslack_ns") // the agent has another
	c.Must("stop", "a")
	c.expectOutput(`^7\n$`, "wait", "a")
	c.Must("rm", "-f", "a", "b", "c")
}

func TestOneTemplateServesAllImages(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	registry := startRegistry(t)
	c := upForImages(t, 1, ownTemplates)
	const secret = "a-value-for-one-vm"
	c.RunInput(secret, "secret", "create", "key", "-")
	c.Must("network", "create", "second", "10.253.43.0/24")
	flags := []string{"--secret", "key", "-e", "KEY=" + secret, "--network", "default", "--network", "second"}
	c.runIdle(secret, registry.Image("debian:12"), flags...)
	c.restartFromTemplate(secret)
	c.Node(1).Kill()
	c.Node(1).Start().Await()
	c.AwaitReady()
	c.runIdle("systemd", registry.Image("systemd"), append(flags, "--entrypoint", "")...)
	c.runIdle("off", registry.Image("debian:12"), append(flags, "--template", "off")...)
	files := templatesOf(c.Node(1))
	if !c.isFromTemplate(secret) || !c.isFromTemplate("systemd") || c.isFromTemplate("off") || len(files) != 1 {
		t.Fatalf("with the templates %q:\n%s", files, c.Must("vm", "list", "-o", "yaml"))
	}
	if _, err := runTool("grep", "-qaF", secret, files[0]); err == nil {
		t.Error("the template has a value of a VM")
	}
	c.expectOutput(`(?s)^`+secret+`.*refused.*refused.*second.*refused`, "exec", "systemd", "bash", "-c",
		`cat /run/secrets/key; for n in default second; do (: </dev/tcp/`+secret+`.$n.blixard.internal/1) 2>&1; done; true`)
	id := c.Must("exec", "systemd", "cat", "/etc/machine-id")
	c.runIdle("second", registry.Image("systemd"), append(flags, "--entrypoint", "")...)
	if c.Must("exec", "second", "cat", "/etc/machine-id") == id {
		t.Error("two VMs have the machine id", id)
	}
	c.Must("vm", "restart", "systemd")
	c.expectOutput("^"+id+"$", "exec", "systemd", "cat", "/etc/machine-id")
}

func TestVMFromTemplateIsSavedAndMovedWithoutIt(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	registry := startRegistry(t)
	c := upForImages(t, 2, ownTemplates)
	c.runIdle("a", registry.Image("debian:12"), "-m", "128m", "--size", "64m", "--copies", "1")
	c.restartFromTemplate("a")
	source := c.HostOf("a")
	orPanic(0, os.Remove(templatesOf(source)[0]))
	c.Must("exec", "a", "sh", "-c", "echo memory >/dev/shm/file; echo disk >/file")
	check := func(name string) {
		t.Helper()
		c.expectOutput(`^memory\ndisk\n$`, "exec", name, "sh", "-c", "sync; echo 3 >/proc/sys/vm/drop_caches; cat /dev/shm/file /file")
	}
	c.Must("snapshot", "create", "a", "saved")
	c.Must("vm", "clone", "--with-memory", "saved", "clone")
	check("clone")
	c.Must("vm", "migrate", "a")
	check("a")
	if c.HostOf("a") == source || len(templatesOf(c.HostOf("a"))) > 0 {
		t.Error("the VM has not moved to a host without a template")
	}
}

// The guest has negotiated its write cache with a placeholder.
func TestSyncedWritesOfVMFromTemplateSurvivePowerCut(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	d := startMachines(t, nil, "debian:12")
	d.Must("node", "cordon", d.third.Name)
	d.runIdle("db", "debian:12", "--copies", "1", "-v", "data:/data", "--restart", "always")
	d.restartFromTemplate("db")
	host := d.HostOf("db")
	d.Must("exec", "db", "sh", "-c", "for f in /synced /data/synced; do echo kept | dd of=$f conv=fsync; done")
	d.cutPower(host)
	d.powerOn(host)
	d.poll("the VM runs again", func() error {
		if r := d.Run("exec", "db", "true"); r.code != 0 {
			return fmt.Errorf("%v", r)
		}
		return nil
	})
	d.expectOutput(`^kept\nkept\n$`, "exec", "db", "cat", "/synced", "/data/synced")
}

// The daemon is killed in both parts of a start, and then QEMU rejects the template. The program runs once each time.
func TestStartFromTemplateSurvivesFaults(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	registry := startRegistry(t)
	c := upForImages(t, 1, ownTemplates)
	n := c.Node(1)
	c.runIdle("a", registry.Image("debian:12"), "-m", "128m", "--on-host-loss", "wait") // a one-off would not return after the SIGTERM
	c.restartFromTemplate("a")
	start := func(fault func()) {
		t.Helper()
		c.Must("exec", "a", "rm", "/starts")
		c.Must("stop", "a")
		fault()
		n.Start().Await()
		c.AwaitReady()
		c.Must("vm", "start", "a")
		c.expectOutput(`^started\n$`, "exec", "a", "sh", "-c", "until test -s /starts; do sleep 0.1; done; cat /starts")
	}
	record := orPanic(filepath.Glob(n.DataDir + "/host/vms/*/instance.json"))[0]
	for _, loading := range []bool{false, true} {
		start(func() {
			go c.Run("--no-wait", "vm", "start", "a")
			for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(time.Millisecond) {
				if len(n.RunningVMs()) > 0 && (loading || !strings.Contains(string(orPanic(os.ReadFile(record))), `"loading"`)) {
					break
				}
			}
			n.Kill()
		})
		t.Logf("killed with loading=%t: from the template: %t", loading, c.isFromTemplate("a"))
	}
	own := templatesOf(n)[0]
	start(func() { // SIGTERM to a shim is not a fault of the template
		go c.Run("--no-wait", "vm", "start", "a")
		for end := time.Now().Add(time.Minute); time.Now().Before(end) && len(n.RunningVMs()) == 0; {
			time.Sleep(time.Millisecond)
		}
		for _, s := range n.RunningVMs() {
			orPanic(0, syscall.Kill(s.Shim.PID, syscall.SIGTERM))
		}
		c.Eventually(bootTimeout, "a runs again", func() error {
			if r := c.Run("exec", "a", "true"); r.code != 0 {
				return errors.New("exec has failed")
			}
			return nil
		})
		n.Stop()
	})
	if !c.isFromTemplate("a") || !fileExists(own) {
		t.Error("the template was not used again after a SIGTERM")
	}
	c.runIdle("other", registry.Image("debian:12"), "-m", "192m")
	c.restartFromTemplate("other")
	start(func() {
		n.Stop()
		for _, file := range templatesOf(n) {
			orPanic(0, os.Rename(file, own))
		}
	})
	if c.isFromTemplate("a") || fileExists(own) {
		t.Error("the template of another machine was used or kept")
	}
}

func TestServicesAndPodsStartFromTemplatesOfProjects(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := upForImages(t, 1, ownTemplates)
	c.Must("image", "load", "-i", smallImage("1").writeLayout(t), "--name", "small")
	dir := newWorkDir(t) + "/shop"
	writeSmallServices(t, dir, "web mem_reservation: 32m", `own x-blixard: {template: "off"}`, "a", "b x-blixard: {pod: a}")
	c.Must("deploy", dir)

	c.restartFromTemplate("web")
	c.Must("vm", "restart", "own")
	if c.isFromTemplate("own") {
		t.Error("a service with template: off has started from a template")
	}

	c.Eventually(bootTimeout, "the pod starts from a template", func() error {
		time.Sleep(5 * time.Second)
		c.Must("vm", "restart", "a-pod")
		c.Must("exec", "a-pod/b", "env")
		if !c.isFromTemplate("a-pod") {
			return errors.New("the pod has booted")
		}
		return nil
	})
	c.Must("restart", "a-pod/b")
	c.expectOutput(`^a\n$`, "exec", "a-pod/a", "cat", "/etc/hostname")

	// This VM has the machine of web, and no project.
	web, _ := c.VM("web")
	c.Must("run", "-d", "--name", "alone", "-m", "64m", "--cpus", fmt.Sprint(web.Spec.Vcpus), "small")
	if c.isFromTemplate("alone") {
		t.Error("a VM without a project has started from the template of a service")
	}
}

// The kernel's own objects can use the whole memory of a guest, and not only the part that its template has.
func TestServiceFromTemplateHasManySocketsAndFiles(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	m := newLocal(t)
	m.env = append(m.env, "BLIXARD_TIMEOUT=1h")
	m.commandLimit = time.Hour
	m.runIdle("a", startRegistry(t).Image("debian:12"), "-m", "2g", "--memory-reservation", "128m", "--ulimit", "nofile=60000",
		"--tmpfs", "/files:size=1g,nr_inodes=2m")
	m.restartFromTemplate("a")

	// Each listener gets 5,000 connections, because the search for a free port slows down as the ports run out.
	const sockets = `use Socket; my @open;
		for my $port (7001..7005) {
			my $address = sockaddr_in($port, INADDR_LOOPBACK);
			socket(my $listener, AF_INET, SOCK_STREAM, 0) or die $!;
			bind($listener, $address) && listen($listener, 128) or die $!;
			for (1..5000) {
				socket(my $client, AF_INET, SOCK_STREAM, 0) or die $!;
				connect($client, $address) or die $!;
				accept(my $server, $listener) or die $!;
				syswrite($client, "x") or die $!;
				push @open, $client, $server;
			}
		}
		print scalar @open`
	const files = `for my $dir (1..1000) {
			mkdir "/files/$dir" or die $!;
			for (1..1000) { sysopen(my $file, "/files/$dir/$_", 0101) or die $!; $count++ }
		}
		print $count`

	for _, load := range []struct{ script, count string }{{sockets, "50000"}, {files, "1000000"}} {
		began := time.Now()
		m.expectOutput("^"+load.count+"$", "exec", "a", "perl", "-e", load.script)
		t.Logf("%s in %.0f s", load.count, time.Since(began).Seconds())
	}
}
