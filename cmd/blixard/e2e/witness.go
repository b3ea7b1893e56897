package e2e

import (
	"bufio"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/vmm/shim/lease"
)

// The witness is the program that the VMs of these tests run. Every few milliseconds, it appends a
// heartbeat to a file that all nodes share. Two instances of a VM show up as overlapping heartbeats,
// independently of the cluster's state. Every test cluster checks this file at its end.

const (
	witnessEnv  = "BLIXARD_TEST_WITNESS" // the path of the heartbeat file
	witnessBeat = 10 * time.Millisecond
)

// runWitness writes heartbeats until it is killed.
func runWitness(file string) {
	f, err := os.OpenFile(file, os.O_APPEND|os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		panic(err)
	}
	where, err := os.Getwd()
	if err != nil {
		panic(err)
	}
	for me := rand.Text(); ; time.Sleep(witnessBeat) {
		// Each line is a single write, so concurrent writers don't interleave.
		fmt.Fprintf(f, "%s %s %s %d %s\n", os.Getenv("BLIXARD_UID"), os.Getenv("BLIXARD_ATTEMPT"), me, lease.Now(), where)
	}
}

// createWitness returns the command that creates a VM which runs the witness.
func (c *Cluster) createWitness(name string, more ...string) []string {
	c.t.Helper()
	self, err := os.Executable()
	if err != nil {
		c.t.Fatal(err)
	}
	args := append([]string{"vm", "create", name, "--on-host-loss", "replace", "--process", "--memory", "64", "--env", witnessEnv + "=" + c.witnessFile()}, more...)
	return append(args, "--", self)
}

func (c *Cluster) witnessFile() string { return filepath.Join(c.dir, "witnessed") }

// instanceSpan is one instance of a VM, from its first heartbeat to its last.
type instanceSpan struct {
	uid, attempt, instanceID, workDir string
	first, last                       time.Duration // on BOOTTIME
}

func (l instanceSpan) String() string {
	return fmt.Sprintf("attempt %s of %s in %s, %.3f s to %.3f s", l.attempt, l.uid, l.workDir, l.first.Seconds(), l.last.Seconds())
}

// instancesOf returns the instances of a VM in order of their start, or those of all VMs if uid is
// empty.
func (c *Cluster) instancesOf(uid string) (all []instanceSpan) {
	f, err := os.Open(c.witnessFile())
	if err != nil {
		return nil
	}
	defer f.Close()
	at := map[string]int{}
	for s := bufio.NewScanner(f); s.Scan(); {
		var l instanceSpan
		var now int64
		if _, err := fmt.Sscan(s.Text(), &l.uid, &l.attempt, &l.instanceID, &now, &l.workDir); err != nil || (uid != "" && l.uid != uid) {
			continue // the last line may be half written
		}
		l.first = time.Duration(now)
		l.last = time.Duration(now)
		if i, ok := at[l.instanceID]; ok {
			all[i].last = l.last
			continue
		}
		at[l.instanceID] = len(all)
		all = append(all, l)
	}
	slices.SortFunc(all, func(a, b instanceSpan) int { return int(a.first - b.first) })
	return all
}

// checkNeverTwo fails the test if two instances of one VM overlap.
func (c *Cluster) checkNeverTwo() {
	c.t.Helper()
	newest := map[string]instanceSpan{}
	for _, l := range c.instancesOf("") {
		if old, ok := newest[l.uid]; ok && l.first <= old.last {
			c.t.Errorf("TWO COPIES AT ONCE:\n%v\n%v", old, l)
		}
		if old, ok := newest[l.uid]; !ok || l.last > old.last {
			newest[l.uid] = l
		}
	}
}

// isBeating reports whether the newest instance of a VM has written a heartbeat within a second.
func (c *Cluster) isBeating(uid string) bool {
	all := c.instancesOf(uid)
	return len(all) > 0 && sinceBoot()-all[len(all)-1].last < time.Second
}

// awaitEnd waits until a VM has written no heartbeat for a second, and returns the time of the last
// one. The VM may be only suspended.
func (c *Cluster) awaitEnd(uid string, d time.Duration) time.Duration {
	c.t.Helper()
	atTheLatest(c.t, d, "the end of "+uid, func() error {
		if c.isBeating(uid) {
			return fmt.Errorf("it lives")
		}
		return nil
	})
	all := c.instancesOf(uid)
	return all[len(all)-1].last
}

func sinceBoot() time.Duration { return time.Duration(lease.Now()) }

// clusterProcesses returns the pid and command line of each process that refers to the cluster's
// directories.
func (c *Cluster) clusterProcesses() (all []string) {
	words := []string{c.dir + "/"}
	for _, n := range c.nodes {
		words = append(words, n.RunDir)
	}
	dirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, d := range dirs {
		cmdline, _ := os.ReadFile(d + "/cmdline")
		environ, _ := os.ReadFile(d + "/environ")
		cwd, _ := os.Readlink(d + "/cwd")
		text := string(cmdline) + "\x00" + string(environ) + "\x00" + cwd + "/"
		if slices.ContainsFunc(words, func(w string) bool { return strings.Contains(text, w) }) && len(cmdline) > 0 {
			all = append(all, filepath.Base(d)+" "+strings.ReplaceAll(string(cmdline), "\x00", " "))
		}
	}
	return all
}
