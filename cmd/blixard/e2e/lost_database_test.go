package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/local"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/testtier"
)

// loseDatabase kills the daemon and deletes its database. The VMs keep running.
func (n *Node) loseDatabase() {
	n.t.Helper()
	n.Kill()
	for _, file := range orPanic(filepath.Glob(filepath.Join(n.DataDir, daemon.DatabaseFile+"*"))) {
		n.must(os.Remove(file))
	}
}

// processesOfVMs returns the shims, guests and block servers of a node. There must be some.
func (n *Node) processesOfVMs() (processes []shim.Process) {
	n.t.Helper()
	for _, state := range n.RunningVMs() {
		processes = append(processes, state.Shim, state.VM)
	}
	for _, pid := range blockServers(n) {
		processes = append(processes, vmdir.Identify(orPanic(strconv.Atoi(pid))))
	}

	if len(processes) == 0 {
		n.t.Fatalf("%s runs neither a VM nor a block server", n.Name)
	}
	return processes
}

// checkEnded fails the test for each process that is still running.
func checkEnded(t *testing.T, processes []shim.Process) {
	t.Helper()
	for _, p := range processes {
		if vmdir.Alive(p) {
			command, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", p.PID))
			t.Errorf("a process of the earlier identity still runs: %.60q", command)
		}
	}
}

// mustEventually repeats a command that the cluster refuses until it has noticed that a node is gone.
func (c *Cluster) mustEventually(args ...string) {
	c.t.Helper()
	c.AwaitOutput("", args...)
}

// The steps are those of docs/spec/cluster.md. The VM has a long lease, so only its host can end it in time.
func TestHostWithoutDatabaseEndsItsGuestBeforeItJoins(t *testing.T) {
	c := startSlowCluster(t)
	create := pushGuest(c)
	c.Must("node", "cordon", "n1") // the token of the test ends with n1
	c.Must("volume", "create", "data", "--size", "32", "--copies", "2")
	c.Must(create("roamer", "--restart", "always", "--on-host-loss", "wait", "--volume", "data", "--cmdline", roamCmdline)...)
	r := watchRoamer(c)
	writer := c.HostOf("roamer")
	mirror := r.awaitCopy()
	r.awaitCounting(writer.Name)
	volume := filepath.Base(copyDirs(writer)[0])
	earlier := writer.processesOfVMs()

	writer.loseDatabase()
	c.mustEventually("-y", "node", "remove", "--lost", writer.Name)
	writer.Start().Join(mirror)
	checkEnded(t, earlier)

	// The old file has one writer, and so has the VM.
	c.AwaitOutput(volume, "disk", "list", "--orphaned")
	c.Must("disk", "restore", writer.Name+"/"+volume, "old")
	c.Must(create("second", "--volume", "old", "--cmdline", "blixard.count=old")...)
	c.AwaitOutput("disk old has counted to", "logs", "--no-saved", "second")
	c.mustEventually("-y", "node", "confirm-off", writer.Name+"-lost")
	r.awaitCounting(mirror.Name)
	if _, runsTwice := writer.RunningVMs()[r.vm.GetUid()]; runsTwice {
		t.Errorf("the VM runs on %s and on %s", writer.Name, mirror.Name)
	}
}

// A receiver belongs to no VM, and outlives its daemon while it has a stream.
func TestMirrorWithoutDatabaseEndsItsReceiverBeforeItJoins(t *testing.T) {
	c := startSlowCluster(t)
	c.Must("node", "cordon", "n1") // the token of the test ends with n1
	c.Must(pushGuest(c)("roamer", "--copies", "2", "--disk", roamDisk, "--cmdline", roamCmdline)...)
	r := watchRoamer(c)
	writer := c.HostOf("roamer")
	mirror := r.awaitCopy()
	earlier := mirror.processesOfVMs()
	for _, receiver := range earlier { // or it would end by itself when the writer drops it
		testtier.StopProcess(t, receiver.PID)
		t.Cleanup(func() { _ = vmdir.KillProcess(receiver) })
	}

	mirror.loseDatabase()
	c.mustEventually("-y", "node", "remove", "--lost", mirror.Name)
	mirror.Start().Join(writer)
	checkEnded(t, earlier)
}

func TestEachNewIdentityEndsTheEarlierInstances(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()

	// Each case gets a node whose daemon has lost its database, and returns when the node has another identity.
	removeAndJoin := func(c *Cluster, n *Node) {
		c.mustEventually("-y", "node", "remove", "--lost", "n2")
		n.Start().Join(c.Node(1))
	}
	for name, getIdentity := range map[string]func(c *Cluster, n *Node){
		"another name": func(c *Cluster, n *Node) {
			n.Name = "other"
			n.Address = freeAddress(c.t)
			n.Start().Join(c.Node(1)) // the cluster still has n2
		},
		"no role of a host": func(c *Cluster, n *Node) {
			n.Flags = append(n.Flags, "--role", "server")
			removeAndJoin(c, n)
		},
		"an empty data directory": func(c *Cluster, n *Node) {
			n.must(os.RemoveAll(n.DataDir))
			removeAndJoin(c, n)
		},
		"a moved data directory": func(c *Cluster, n *Node) {
			n.must(os.Rename(n.DataDir, n.DataDir+".moved"))
			n.DataDir += ".moved"
			removeAndJoin(c, n)
		},
		"another run directory": func(c *Cluster, n *Node) {
			before := n.Node
			c.t.Cleanup(func() { n.must(before.Release()) })
			n.RunDir = orPanic(local.NewNode(c.dir, "unused")).RunDir
			removeAndJoin(c, n)
		},
		"a new cluster": func(c *Cluster, n *Node) {
			n.must(n.Start().Await().Init(testContext(c.t), nil))
		},
		"a restored cluster": func(c *Cluster, n *Node) {
			backup := filepath.Join(c.dir, "backup")
			c.Must("cluster", "save-state", backup)
			c.Node(1).Lose()
			n.Start().Await()
			c.Must("--server", n.Socket(), "-y", "cluster", "restore", backup)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, n := startHostWithCounter(t)
			earlier := n.processesOfVMs()

			n.loseDatabase()
			getIdentity(c, n)
			checkEnded(t, earlier)
		})
	}
}

// startHostWithCounter starts the server n1 and the host n2, which runs the process VM db.
func startHostWithCounter(t *testing.T) (*Cluster, *Node) {
	c := startCluster(t, 1)
	c.Must("node", "cordon", "n1")
	n := c.Add().Start().Await()
	n.must(n.Node.Join(testContext(t), c.Node(1).Client(), blixardv1.NodeRole_NODE_ROLE_HOST))
	c.Must(createCounter("db")...)
	c.AwaitOutput("start 1", "logs", "--no-saved", "db")
	return c, n
}

// No join comes between the two identities, as after a crash in the middle of one.
func TestOlderDatabaseEndsTheInstancesOfTheNewerIdentity(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c, n := startHostWithCounter(t)
	n.Stop()
	saved := t.TempDir()
	address := n.Address
	identityFiles := []string{daemon.DatabaseFile, "tls"}
	for _, name := range identityFiles {
		n.must(os.Rename(filepath.Join(n.DataDir, name), filepath.Join(saved, name)))
	}

	n.Name = "newer"
	n.Address = freeAddress(t)
	n.Start().Await()
	n.must(n.Node.Join(testContext(t), c.Node(1).Client(), blixardv1.NodeRole_NODE_ROLE_HOST))
	c.Must("node", "cordon", "n2")
	c.Must(createCounter("web")...)
	newer := n.processesOfVMs()

	n.Stop()
	for _, name := range identityFiles {
		n.must(os.RemoveAll(filepath.Join(n.DataDir, name)))
		n.must(os.Rename(filepath.Join(saved, name), filepath.Join(n.DataDir, name)))
	}
	n.Name = "n2"
	n.Address = address
	n.Start().Await()
	checkEnded(t, newer)
}

// Each cluster counts its uids from 1, so a new volume could get the directory of an old one.
func TestNewClusterSetsTheDisksOfTheEarlierOneAside(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	n := c.Node(1)
	c.Must("volume", "create", "data", "--size", "16", "--node", "n1")
	volume := filepath.Base(copyDirs(n)[0])
	clusterID := n.awaitStatus().GetId()

	n.loseDatabase()
	n.must(n.Start().Await().Init(testContext(t), nil))

	if dirs := copyDirs(n); len(dirs) > 0 {
		t.Errorf("the new cluster has the volumes %q", dirs)
	}
	if kept := filepath.Join(n.DataDir, "host."+clusterID, "volumes", volume, blockserver.DiskFile); !fileExists(kept) {
		t.Errorf("%s is missing", kept)
	}
}

// The VM is running, and its cluster has no record of the volume, as after a restore from an older backup.
func TestOrphanedDiskThatIsWrittenCannotBeDeletedOrAttached(t *testing.T) {
	c := startSlowCluster(t)
	create := pushGuest(c)
	c.Must("volume", "create", "plain", "--size", "16")
	c.Must("volume", "create", "data", "--size", "16", "--copies", "2")
	c.Must(create("roamer", "--volume", "plain", "--volume", "data", "--cmdline", roamCmdline)...)
	host := c.HostOf("roamer")
	c.AwaitOutput("has counted to", "logs", "--no-saved", "roamer")

	// The open files move to directories that no desired state names.
	var left []string
	for i, dir := range copyDirs(host) {
		uid := fmt.Sprintf("9-%d", i+1)
		unknown := filepath.Join(filepath.Dir(dir), uid)
		host.must(os.Mkdir(unknown, 0o700))
		putFile(t, filepath.Join(unknown, "volume.json"), `{"version":1,"uid":"`+uid+`","name":"old","format":1}`)
		for _, name := range []string{blockserver.DiskFile, vmdir.LockFile} {
			if err := os.Rename(filepath.Join(dir, name), filepath.Join(unknown, name)); !errors.Is(err, os.ErrNotExist) {
				host.must(err)
			}
		}
		left = append(left, host.Name+"/"+uid)
	}

	for _, disk := range left {
		for _, args := range [][]string{{"disk", "restore", disk, "again"}, {"-y", "disk", "purge", disk}} {
			if r := c.Run(args...); r.code == 0 || !strings.Contains(r.err, "another process uses the disk") {
				t.Errorf("%q: %s", args, r)
			}
		}
	}

	c.Must("--no-wait", "-y", "vm", "delete", "roamer")
	for _, disk := range left {
		c.Eventually(2*time.Minute, "the unused disk is deleted", func() error {
			if r := c.Run("-y", "disk", "purge", disk); r.code != 0 {
				return errors.New(r.String())
			}
			return nil
		})
	}
}
