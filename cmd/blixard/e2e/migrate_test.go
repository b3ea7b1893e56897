package e2e

import (
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// These tests migrate a real guest that counts. The guest writes each number to its disk before it
// prints it, and also echoes on one TCP connection through a bridge.

// roamer observes the console output of a guest across its migrations.
type roamer struct {
	*Cluster
	vm *logv1.VM

	mu           sync.Mutex
	consoles     []*os.File // one per stay on a host, in order
	openInodes   map[string]bool
	stop         chan struct{}
	watching     sync.WaitGroup
	twoInstances atomic.Pointer[string] // set if two instances ran
}

const (
	roamTick = 100 * time.Millisecond
	roamDisk = "name=data,size=64"
)

var roamCmdline = "blixard.count=data blixard.tick=" + roamTick.String()

func (r *roamer) consolePath(n *Node) string {
	return filepath.Join(n.DataDir, "host", "vms", r.vm.GetUid(), "console.log")
}

// openConsoles opens new console logs on all nodes, so that they stay readable after their removal.
func (r *roamer) openConsoles() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, n := range r.nodes {
		f, err := os.Open(r.consolePath(n))
		if err != nil {
			continue
		}
		key := inodeOf(f)
		if r.openInodes[key] {
			f.Close()
			continue
		}
		r.openInodes[key] = true
		r.consoles = append(r.consoles, f)
	}
}

func inodeOf(f *os.File) string {
	st, err := f.Stat()
	if err != nil {
		return ""
	}
	return fmt.Sprint(st.Sys().(*syscall.Stat_t).Ino)
}

// watchForTwoInstances detects two guests that count at the same time: a console grows again after a
// later one has grown.
func (r *roamer) watchForTwoInstances() {
	var history []int
	sizes := map[int]int64{}
	for {
		select {
		case <-r.stop:
			return
		case <-time.After(roamTick / 2):
		}
		r.openConsoles()
		r.mu.Lock()
		for i, f := range r.consoles {
			st, err := f.Stat()
			if err != nil || st.Size() == sizes[i] {
				continue
			}
			b, _ := io.ReadAll(io.NewSectionReader(f, sizes[i], st.Size()-sizes[i]))
			sizes[i] = st.Size()
			if len(strings.TrimSpace(markLine.ReplaceAllString(string(b), ""))) == 0 {
				continue // written by the host, not by the guest
			}
			if n := len(history); n == 0 || history[n-1] != i {
				history = append(history, i)
			}
		}
		// A guest that returns to a host gets a new console, so none may occur twice.
		seen := map[int]bool{}
		for k, i := range history {
			if seen[i] && k > 0 {
				s := fmt.Sprintf("consoles grew in the order %v", history)
				r.twoInstances.CompareAndSwap(nil, &s)
			}
			seen[i] = true
		}
		r.mu.Unlock()
	}
}

var (
	tickLine = regexp.MustCompile(`tick (\d+) name=roamer`)
	markLine = regexp.MustCompile(`\n?--- attempt \d+ ---\n|tap-up as .*\n|runner version .*\n`)
)

// consoleOutput returns the guest's output on all consoles, in order.
func (r *roamer) consoleOutput() string {
	r.openConsoles()
	r.mu.Lock()
	defer r.mu.Unlock()
	var all strings.Builder
	for _, f := range r.consoles {
		b, _ := io.ReadAll(io.NewSectionReader(f, 0, 1<<30))
		all.Write(b)
	}
	return markLine.ReplaceAllString(all.String(), "")
}

// lastCount returns the last number that the guest has printed. The test fails if a number is
// missing.
func (r *roamer) lastCount() int {
	r.t.Helper()
	last := 0
	for _, m := range tickLine.FindAllStringSubmatch(r.consoleOutput(), -1) {
		n, err := strconv.Atoi(m[1])
		if err != nil || n != last+1 {
			r.t.Fatalf("after %d it counted %s (%v)", last, m[1], err)
		}
		last = n
	}
	return last
}

var countLine = regexp.MustCompile(`tick (\d+) name=roamer|disk data has counted to (\d+)`)

// checkNoLostWrites fails if a restarted guest finds a lower number on its disk than it has printed.
// The guest flushes each number before it prints it.
func (r *roamer) checkNoLostWrites() {
	r.t.Helper()
	last := 0
	boots := 0
	for _, m := range countLine.FindAllStringSubmatch(r.consoleOutput(), -1) {
		n, _ := strconv.Atoi(m[1] + m[2])
		switch {
		case m[2] != "" && n < last:
			r.t.Fatalf("it had said %d, and was restarted with a disk that has %d", last, n)
		case m[2] != "":
			boots++
		case n != last+1:
			r.t.Fatalf("after %d it counted %d", last, n)
		}
		last = n
	}
	r.t.Logf("it has counted to %d, and was started %d times", last, boots)
}

// migrateTo migrates the guest, and waits until the migration is done or has failed.
func (r *roamer) migrateTo(to string) *logv1.Migration {
	r.t.Helper()
	resp, err := r.Client().API.VM.MigrateVM(testContext(r.t), &blixardv1.MigrateVMRequest{Name: "roamer", Node: to})
	if err != nil {
		r.t.Fatalf("migrate: %v", err)
	}
	id := resp.GetStatus().GetMigration().GetId()
	var m *logv1.Migration
	r.Eventually(120*time.Second, "the end of the move", func() error {
		v, _ := r.VM("roamer")
		m = v.GetMigration()
		switch {
		case m.GetId() != id:
			return fmt.Errorf("it is about another: %v", m)
		case m.GetState() == logv1.MigrationState_MIGRATION_STATE_DONE, m.GetState() == logv1.MigrationState_MIGRATION_STATE_FAILED:
			return nil
		}
		return fmt.Errorf("it is %v", m)
	})
	return m
}

// otherHost returns the name of a host that does not run the guest.
func (r *roamer) otherHost() string { return r.Node(r.otherIndex(r.HostOf("roamer"))).Name }

// talker repeatedly sends a counter over one connection, and checks the echo.
type talker struct {
	conn   net.Conn
	echoed atomic.Int64
	gap    atomic.Int64 // the longest time between two echoes, in ns
	err    chan error
}

func talkTo(t testing.TB, address string) *talker {
	t.Helper()
	var conn net.Conn
	eventually(t, bootTimeout, "a connection to the guest", func() (err error) {
		conn, err = net.DialTimeout("tcp4", address, 3*time.Second)
		return err
	})
	return talkOver(t, conn)
}

func talkOver(t testing.TB, conn net.Conn) *talker {
	k := &talker{conn: conn, err: make(chan error, 1)}
	t.Cleanup(func() { conn.Close() })
	pause := 20 * time.Millisecond
	if hasRealVMMs() {
		pause = time.Second // with nested KVM, each packet takes many milliseconds
	}

	go func() {
		buf := make([]byte, 8)
		for last := time.Now(); ; {
			word := fmt.Sprintf("%08d", k.echoed.Load())
			conn.SetDeadline(time.Now().Add(60 * time.Second))
			if _, err := io.WriteString(conn, word); err != nil {
				k.err <- err
				return
			}
			if _, err := io.ReadFull(conn, buf); err != nil || string(buf) != word {
				k.err <- fmt.Errorf("said %s, heard %q: %w", word, buf, err)
				return
			}
			now := time.Now()
			k.gap.Store(max(k.gap.Load(), int64(now.Sub(last))))
			last = now
			k.echoed.Add(1)
			time.Sleep(pause)
		}
	}()
	return k
}

// migrationRounds returns the number of migrations, which BLIXARD_MIGRATIONS can raise.
func migrationRounds(t testing.TB, otherwise int) int {
	n := otherwise
	if text := os.Getenv("BLIXARD_MIGRATIONS"); text != "" {
		var err error
		if n, err = strconv.Atoi(text); err != nil {
			t.Fatal(err)
		}
	}
	return n
}

// A migrated guest continues to count without a gap, and keeps its TCP connection.
func TestLiveMigration(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can make taps and bridges")
	}
	t.Parallel()
	// The network must be there before the VM.
	guestFiles(t)
	c := startCluster(t, 3)
	create := pushGuest(c)
	subnet := freeSubnet(t, "10.215")
	c.Must("network", "create", "lan", subnet+".0/24", "--bridge", "bb"+subnet)
	if out := c.Must("node", "get", "n1"); strings.Contains(out, "can't attach VMs") {
		t.Skip("no taps and bridges can be made here: " + out)
	}
	c.Must(create("roamer", "--hypervisor", "qemu", "--network", "lan", "--disk", roamDisk, "--cmdline", "blixard.work=64 "+roamCmdline)...)
	r := watchRoamer(c)
	k := talkTo(t, subnet+".2:7")
	n := migrationRounds(t, 2)
	for i := range n {
		from := r.HostOf("roamer").Name
		to := r.otherHost()
		k.gap.Store(0)
		begin := time.Now()
		m := r.migrateTo(to)
		if m.GetState() != logv1.MigrationState_MIGRATION_STATE_DONE {
			t.Fatalf("move %d, from %s to %s: %v", i+1, from, to, m)
		}
		took := time.Since(begin)
		said := k.echoed.Load()
		before := r.lastCount()
		r.Eventually(60*time.Second, "the guest counts and answers on "+to, func() error {
			select {
			case err := <-k.err:
				t.Fatalf("the connection did not come over: %v", err)
			default:
			}
			if now := r.lastCount(); now < before+5 || k.echoed.Load() < said+5 {
				return fmt.Errorf("it counted to %d, and answered %d", now, k.echoed.Load())
			}
			return nil
		})
		if now := r.HostOf("roamer").Name; now != to {
			t.Errorf("it is on %s", now)
		}
		t.Logf("move %d of %d: %s to %s in %s; no guest for %d ms by the log, %s between two answers; counted to %d", i+1, n, from, to,
			took.Round(time.Millisecond), m.GetDowntimeMs(), time.Duration(k.gap.Load()).Round(time.Millisecond), r.lastCount())
	}
	if lost := strings.Count(r.consoleOutput(), "memory was lost"); lost != 0 {
		t.Errorf("%d pages were not what the guest had written", lost)
	}
	r.checkNoLostWrites()
	if v, _ := c.VM("roamer"); v.GetStatus().GetFailures() != 0 {
		t.Errorf("it has failures: %v", v.GetStatus())
	}
	c.Must("vm", "delete", "-y", "roamer")
	c.Must("network", "delete", "lan")
	for _, n := range c.nodes {
		if err := checkNoVMFiles(n); err != nil {
			t.Error(err)
		}
	}
}

// watchRoamer watches the VM named roamer.
func watchRoamer(c *Cluster) *roamer {
	c.t.Helper()
	c.awaitTick("roamer", 3)
	r := &roamer{Cluster: c, openInodes: map[string]bool{}, stop: make(chan struct{})}
	r.vm, _ = c.VM("roamer")
	r.openConsoles()
	r.watching.Go(r.watchForTwoInstances)
	c.t.Cleanup(func() {
		close(r.stop)
		r.watching.Wait()
		if s := r.twoInstances.Load(); s != nil {
			c.t.Errorf("TWO COPIES: %s", *s)
		}
		if c.t.Failed() {
			c.t.Logf("the end of what it said:\n%s", tailOf(r.consoleOutput(), 8000))
		}
	})
	return r
}

// A process is killed at each step of a migration. In the end exactly one guest runs: the original
// on either host, or a restarted one.
func TestKillWhileItMoves(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	guestFiles(t)
	c := startCluster(t, 3, func(o *options) { o.settings = &logv1.Settings{LeaseMs: 6000, RenewMs: 1000} })
	create := pushGuest(c)
	c.Must(create("roamer", "--hypervisor", "qemu", "--disk", roamDisk, "--cmdline", roamCmdline)...)
	r := watchRoamer(c)
	type state = logv1.MigrationState
	steps := []state{logv1.MigrationState_MIGRATION_STATE_PREPARING, logv1.MigrationState_MIGRATION_STATE_SENDING,
		logv1.MigrationState_MIGRATION_STATE_HANDED_OVER, logv1.MigrationState_MIGRATION_STATE_SWITCHED}
	// A sample covers each victim and each step. scripts/test-slow runs all twenty pairs.
	for i, victim := range []string{"target's daemon", "target's hypervisor", "source's daemon", "source's hypervisor", "leader"} {
		for j, at := range steps {
			if !testtier.IsSlow() && (i+j)%3 != 0 {
				continue
			}
			name := victim + " at " + strings.ToLower(strings.TrimPrefix(at.String(), "MIGRATION_STATE_"))
			if !t.Run(name, func(t *testing.T) {
				c.t = t
				source := r.HostOf("roamer")
				target := c.Named(r.otherHost())
				leader := c.Leader()
				resp, err := c.Client().API.VM.MigrateVM(testContext(t), &blixardv1.MigrateVMRequest{Name: "roamer", Node: target.Name})
				if err != nil {
					t.Fatal(err)
				}
				id := resp.GetStatus().GetMigration().GetId()
				reached := state(0)
				for end := time.Now().Add(60 * time.Second); reached < at && time.Now().Before(end); {
					v, _ := c.VM("roamer")
					if v.GetMigration().GetId() != id {
						t.Fatalf("it is about another: %v", v.GetMigration())
					}
					reached = v.GetMigration().GetState()
				}
				t.Logf("killed when it was %v", reached)
				daemon := func(n *Node) {
					n.Kill()
					time.Sleep(time.Second)
					n.Start().Await()
				}
				hypervisor := func(n *Node) {
					if s, ok := n.RunningVMs()[r.vm.GetUid()]; ok {
						syscall.Kill(s.VM.PID, syscall.SIGKILL)
					}
				}
				switch victim {
				case "target's daemon":
					daemon(target)
				case "source's daemon":
					daemon(source)
				case "leader":
					daemon(leader)
				case "target's hypervisor":
					hypervisor(target)
				case "source's hypervisor":
					hypervisor(source)
				}
				c.Eventually(150*time.Second, "one guest that runs, and no move", func() error {
					v, node := c.VM("roamer")
					m := v.GetMigration()
					if s := m.GetState(); (s != logv1.MigrationState_MIGRATION_STATE_DONE && s != logv1.MigrationState_MIGRATION_STATE_FAILED) || m.GetOther() != nil {
						return fmt.Errorf("the move is %v", m)
					}
					if !isRunning(v, node) {
						return fmt.Errorf("it is %s: %v", recordPhase(v), v.GetStatus())
					}
					var on []string
					for _, n := range c.nodes {
						if _, ok := n.RunningVMs()[r.vm.GetUid()]; ok {
							on = append(on, n.Name)
						}
					}
					if len(on) != 1 || on[0] != node {
						return fmt.Errorf("it is on %s, and runs on %v", node, on)
					}
					return nil
				})
				v, node := c.VM("roamer")
				t.Logf("%v, on %s: %s", v.GetMigration().GetState(), node, v.GetMigration().GetMessage())
				r.awaitCounting(node)
				r.checkNoLostWrites()
				c.AwaitReady()
			}) {
				return
			}
		}
	}
	c.t = t
}

// awaitCounting waits until the guest counts on a host.
func (r *roamer) awaitCounting(node string) {
	r.t.Helper()
	path := r.consolePath(r.Named(node))
	first := ""
	r.Eventually(120*time.Second, "the guest counts on "+node, func() error {
		b, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		all := tickLine.FindAllString(string(b), -1)
		if len(all) == 0 {
			return fmt.Errorf("it says %s", tailOf(string(b), 200))
		}
		if first == "" {
			first = all[len(all)-1]
		}
		if all[len(all)-1] == first {
			return fmt.Errorf("it stands at %s", first)
		}
		return nil
	})
}
