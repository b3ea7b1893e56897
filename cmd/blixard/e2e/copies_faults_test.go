package e2e

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/testtier"
)

// copyFaults each begin with two in-sync copies. All machines have power and a network again afterwards.
var copyFaults = map[string]func(*database){
	"cut-writer":       func(d *database) { d.cutPower(d.writer); d.awaitFailover(); d.powerOn(d.writer) },
	"cut-copy":         func(d *database) { d.cutPower(d.mirror); d.awaitCommits(); d.powerOn(d.mirror) },
	"cut-both":         (*database).cutBoth,
	"catch-up-writer":  func(d *database) { d.cutDuringCatchUp(d.writer) },
	"catch-up-copy":    func(d *database) { d.cutDuringCatchUp(d.mirror) },
	"partition-writer": func(d *database) { d.partition("nomaster", "master switch", d.writer) },
	"partition-copy":   func(d *database) { d.partition("nomaster", "master switch", d.mirror) },
	"partition-link": func(d *database) {
		d.partition("type bridge_slave isolated on", "type bridge_slave isolated off", d.writer, d.mirror)
	},
	"full-writer":   func(d *database) { d.fillDisk(d.writer) },
	"full-copy":     func(d *database) { d.fillDisk(d.mirror) },
	"full-both":     (*database).fillBothDisks,
	"hang-writer":   func(d *database) { d.hangDisk(d.writer) },
	"hang-copy":     func(d *database) { d.hangDisk(d.mirror) },
	"move-to-copy":  func(d *database) { d.moveLive(d.mirror) },
	"move-to-third": func(d *database) { d.moveLive(d.third) },

	"truncate-writer":   (*database).truncateWriter,
	"truncate-copy":     (*database).truncateMirror,
	"put-back-writer":   func(d *database) { d.goBackInTime(d.writer) },
	"put-back-copy":     func(d *database) { d.goBackInTime(d.mirror) },
	"rot-writer":        func(d *database) { d.rot(d.writer, d.mirror) },
	"rot-copy":          func(d *database) { d.rot(d.mirror, d.writer) },
	"unreadable-writer": func(d *database) { d.onSecondDisk(mountBtrfs, asWriter, d.healBadBlock) },
	"unreadable-copy":   func(d *database) { d.onSecondDisk(mountBtrfs, asMirror, d.healBadBlock) },
	"slow-disk-writer":  func(d *database) { d.onSecondDisk(mountSlowDisk, asWriter, d.writeToSlowDisk) },
	"slow-disk-copy":    func(d *database) { d.onSecondDisk(mountSlowDisk, asMirror, d.writeToSlowDisk) },
	"slow-link-writer":  func(d *database) { d.writeOverSlowLink(d.writer) },
	"slow-link-copy":    func(d *database) { d.writeOverSlowLink(d.mirror) },
}

// TestCopiesKeepCommitsThroughFaults is 'scripts/test-slow copies'. A client on each host commits numbered rows.
func TestCopiesKeepCommitsThroughFaults(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	seed := orPanic(strconv.ParseUint(cmp.Or(os.Getenv("BLIXARD_SEED"), fmt.Sprint(rand.Uint32())), 10, 64))
	random := rand.New(rand.NewPCG(seed, 0))
	faults := chooseFaults(t, random, cmp.Or(os.Getenv("BLIXARD_FAULTS"), "30"))
	t.Logf("BLIXARD_SEED=%d BLIXARD_FAULTS=%s", seed, strings.Join(faults, ","))

	d := startDatabase(t, random)
	for i, name := range faults {
		time.Sleep(time.Duration(random.IntN(2000)) * time.Millisecond)
		t.Logf("fault %d: %s, with the writer on %s and the copy on %s", i+1, name, d.writer.Name, d.mirror.Name)
		start := time.Now()
		copyFaults[name](d)
		d.awaitRest()
		t.Logf("fault %d: healed after %.0f s, with all %d confirmed commits", i+1, time.Since(start).Seconds(), d.checkCommits())
		if t.Failed() {
			return
		}
	}
	d.checkFiles()
}

// chooseFaults returns the faults in a list of names, or a number of faults in which each kind is about as frequent.
func chooseFaults(t *testing.T, random *rand.Rand, choice string) (faults []string) {
	names := slices.Sorted(maps.Keys(copyFaults))
	count, err := strconv.Atoi(choice)
	if err != nil {
		if faults = strings.Split(choice, ","); slices.ContainsFunc(faults, func(name string) bool { return copyFaults[name] == nil }) {
			t.Fatalf("BLIXARD_FAULTS=%s: want a number, or some of %s", choice, strings.Join(names, ","))
		}
		return faults
	}
	for len(faults) < count {
		random.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
		faults = append(faults, names...)
	}
	return faults[:count]
}

// database is the VM db, with two copies on three hosts.
type database struct {
	*overlay
	random *rand.Rand
	disks  map[*Node]loopDisk
	// The roles when the current fault began. No fault hits the third host, so the test sends its requests there.
	writer, mirror, third *Node
	isMoving              atomic.Bool
	lastRow               atomic.Int64

	mu        sync.Mutex // also for writes of overlay.machines
	confirmed []string   // the ids of the rows whose commit a client has seen
}

// startMachines starts three hosts whose power can be cut, without a VM.
func startMachines(t testing.TB, settings *logv1.Settings, images ...string) *database {
	d := &database{disks: map[*Node]loopDisk{}}
	dir := t.TempDir()
	t.Cleanup(func() { // after the nodes have ended
		for _, disk := range d.disks {
			disk.Unmount()
		}
	})
	d.overlay = newOverlay(t, threeHosts...)
	for _, n := range d.nodes {
		n.DataDir = filepath.Join(dir, n.Name)
		d.disks[n] = newLoopDisk(t, n.DataDir, 64<<30)
		d.prepareBoot(n)
	}
	d.startForImages(settings, images...)
	t.Cleanup(func() {
		if t.Failed() {
			for _, command := range []string{"vm explain db", "volume list", "events", "logs -n 40 db"} {
				t.Logf("blixard %s: %v", command, d.Run(strings.Fields("--timeout 10s "+command)...))
			}
		}
	})
	for _, n := range d.nodes[1:] {
		orPanic(d.Node(1).Local().API.Access.SetUserRole(testContext(t), &blixardv1.SetUserRoleRequest{Name: "local/" + n.Name, Role: blixardv1.Role_ROLE_ADMIN}))
	}
	d.third = d.Node(1)
	return d
}

func startDatabase(t *testing.T, random *rand.Rand) *database {
	d := startMachines(t, &logv1.Settings{LeaseMs: 6000, RenewMs: 1000}, "postgres:17")
	d.random = random
	d.runPostgres()

	var background sync.WaitGroup
	t.Cleanup(background.Wait)
	background.Go(func() { d.watchHypervisors(t.Context()) })
	for _, n := range d.nodes {
		background.Go(func() { d.commitRows(t.Context(), n) })
	}
	d.awaitRest()
	return d
}

// runPostgres starts the VM db from a template, and creates its tables.
func (d *database) runPostgres() {
	d.t.Helper()
	d.Must("run", "-d", "--name", "db", "--copies", "2", "-v", "pgdata:"+postgresData, "-p", "5432:5432", "-m", "256m", "--stop-timeout", "2m",
		"-e", "POSTGRES_PASSWORD=example", "-e", "POSTGRES_INITDB_ARGS=--data-checksums", "-e", "POSTGRES_HOST_AUTH_METHOD=trust",
		"postgres:17", "-c", "checkpoint_timeout=30s", "-c", "shared_buffers=16MB")
	d.query("create table if not exists records (id bigint primary key, body text unique); create table if not exists ballast (body text)")
	d.restartFromTemplate("db")
}

// commitRows is the client on a host. The client also reaches a VM whose host is cut off from the others.
func (d *database) commitRows(ctx context.Context, n *Node) {
	for ; ctx.Err() == nil; time.Sleep(time.Second) {
		d.mu.Lock()
		machine := d.machines[n]
		d.mu.Unlock()
		if conn, err := dialPostgres(machine, 8*time.Second); err == nil {
			d.commitUntilError(ctx, conn)
		}
	}
}

// commitUntilError commits rows until one fails, and closes the connection.
func (d *database) commitUntilError(ctx context.Context, conn *postgresConn) {
	defer conn.Close()
	for ctx.Err() == nil && d.commitRow(conn) == nil {
		time.Sleep(30 * time.Millisecond)
	}
}

// commitRow commits the next row, and notes it if the server confirms that.
func (d *database) commitRow(conn *postgresConn) error {
	id := fmt.Sprint(d.lastRow.Add(1))
	if _, err := conn.query(insertRecord(id)); err != nil {
		return err
	}
	d.noteConfirmed(id)
	return nil
}

func insertRecord(id string) string {
	return fmt.Sprintf("insert into records values (%s, repeat(md5('%[1]s'), 8))", id)
}

func (d *database) noteConfirmed(id string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.confirmed = append(d.confirmed, id)
}

func (d *database) commits() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clip(d.confirmed)
}

// watchHypervisors fails the test if two hosts have a hypervisor at once. During a live move they do, and a
// second running guest would show as missing commits.
func (d *database) watchHypervisors(ctx context.Context) {
	hosts := func() (names []string) {
		for _, file := range orPanic(filepath.Glob("/proc/[0-9]*/cmdline")) {
			cmdline, _ := os.ReadFile(file)
			program, _, _ := bytes.Cut(cmdline, []byte{0})
			for _, n := range d.nodes {
				if bytes.Contains(program, []byte("qemu-system")) && bytes.Contains(cmdline, []byte(n.RunDir)) {
					names = append(names, n.Name)
				}
			}
		}
		return names
	}
	if len(hosts()) != 1 {
		d.t.Error("the hypervisor of the running VM was not found")
	}
	for ; ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
		wasMoving := d.isMoving.Load()
		names := hosts()
		if len(names) > 1 && !wasMoving && !d.isMoving.Load() {
			d.t.Errorf("THE VM RUNS TWICE: on %v", names)
			return
		}
	}
}

// poll is like Eventually, and leaves more of the CPU to the guest.
func (d *database) poll(what string, try func() error) {
	d.t.Helper()
	d.Eventually(bootTimeout, what, func() error {
		err := try()
		if err != nil {
			time.Sleep(200 * time.Millisecond)
		}
		return err
	})
}

// awaitStatus waits until the VM's status satisfies a predicate.
func (d *database) awaitStatus(what string, is func(*blixardv1.VMStatus) bool) (status *blixardv1.VMStatus) {
	d.t.Helper()
	client := d.third.Dial()
	defer client.Close()
	d.poll(what, func() error {
		vm, err := client.API.VM.GetVM(testContext(d.t), &blixardv1.GetVMRequest{Name: "db"})
		if status = vm.GetStatus(); err == nil && !is(status) {
			return fmt.Errorf("the status is %v", status)
		}
		return err
	})
	return status
}

// copiesOf returns the copies of the volume, and then those of the writable layer.
func copiesOf(s *blixardv1.VMStatus) (all []*blixardv1.VolumeCopy) {
	for _, v := range s.GetVolumes() {
		all = append(all, v.GetReplication().GetCopies()...)
	}
	for _, disk := range s.GetDisks() {
		all = append(all, disk.GetReplication().GetCopies()...)
	}
	return all
}

// awaitRest waits until the VM confirms commits, and both of its disks have exactly two in-sync copies.
func (d *database) awaitRest() {
	d.t.Helper()
	d.AwaitReady()
	for _, n := range d.nodes { // a host whose lease has ended in a short partition is shown as ready until its fence
		d.poll("the lease of "+n.Name, func() error {
			if has, _ := metricValue(n.scrapeMetrics(), "blixard_host_lease_granted"); has != 1 {
				return errors.New("the host has none")
			}
			return nil
		})
	}
	d.awaitCommits()
	status := d.awaitStatus("two in-sync copies", func(s *blixardv1.VMStatus) bool {
		return s.Phase == blixardv1.VMPhase_VM_PHASE_RUNNING && s.SurvivesHostLoss && len(copiesOf(s)) == 4 &&
			!slices.ContainsFunc(copiesOf(s), func(c *blixardv1.VolumeCopy) bool { return c.State != blixardv1.CopyState_COPY_STATE_READY })
	})
	d.writer = d.Named(status.Node)
	d.mirror = d.Named(status.CopyNodes[0])
	d.third = d.nodes[slices.IndexFunc(d.nodes, func(n *Node) bool { return n != d.writer && n != d.mirror })]
	d.env = append(d.env, "BLIXARD_SERVER="+d.third.Socket())
}

func (d *database) awaitCommits() {
	d.t.Helper()
	before := len(d.commits())
	d.poll("new commits", func() error {
		if now := len(d.commits()); now < before+20 {
			return fmt.Errorf("%d commits were confirmed", now-before)
		}
		return nil
	})
}

// query repeats statements until they succeed.
func (d *database) query(sql string) (column []string) {
	d.t.Helper()
	d.poll(sql, func() error {
		conn, err := dialPostgres(d.machines[d.third], time.Minute)
		if err == nil {
			defer conn.Close()
			column, err = conn.query(sql)
		}
		return err
	})
	return column
}

// checkCommits ends the test if a confirmed row is missing, and returns their number.
func (d *database) checkCommits() int {
	d.t.Helper()
	confirmed := d.commits()
	stored := map[string]bool{}
	for id := range strings.FieldsSeq(d.query("select string_agg(id::text, ' ') from records")[0]) {
		stored[id] = true
	}
	if missing := slices.DeleteFunc(slices.Clone(confirmed), func(id string) bool { return stored[id] }); len(missing) > 0 {
		d.t.Fatalf("%d OF %d CONFIRMED COMMITS ARE MISSING: %v", len(missing), len(confirmed), missing)
	}
	return len(confirmed)
}

const insertBallast = "insert into ballast select repeat(md5(g::text), 60) from generate_series(1, 2500) g; checkpoint"

// addBallast writes about 10 MiB to the volume, partly to new blocks.
func (d *database) addBallast() {
	d.t.Helper()
	d.query(insertBallast)
}

// cutPower ends the processes of machines, and discards their page caches and run directories.
func (d *database) cutPower(nodes ...*Node) {
	d.t.Helper()
	var script string
	for _, n := range nodes {
		script += fmt.Sprintf("ip link set port%d nomaster\n", d.indexOf(n))
	}
	d.lan.Run("%s", script)
	for _, n := range nodes {
		n.Lose()
	}
	for _, n := range nodes {
		d.disks[n].cutPower()
		n.must(hostfs.EmptyDir(n.RunDir))
	}
}

// prepareBoot gives the next daemon of a node a new boot id, and the same serial number of its mainboard as before.
func (d *database) prepareBoot(n *Node) {
	const script = `[ -e "$0.serial" ] || cat /proc/sys/kernel/random/uuid >"$0.serial"
		mount --bind "$0.boot" /proc/sys/kernel/random/boot_id
		mount -t tmpfs none /sys/class; install -D "$0.serial" /sys/class/dmi/id/product_uuid
		exec "$@"`
	n.must(os.WriteFile(n.LogFile+".boot", orPanic(os.ReadFile("/proc/sys/kernel/random/uuid")), 0o644))
	n.Wrapper = append(enterNamespace(d.machines[n]), "unshare", "--mount", "sh", "-ec", script, n.LogFile)
}

// powerOn starts a node in a new network namespace, which has none of the old routes and rules.
func (d *database) powerOn(n *Node) {
	d.t.Helper()
	d.lan.Run("ip link delete port%d", d.indexOf(n))
	machine := d.lan.Add(d.indexOf(n))
	d.mu.Lock()
	d.machines[n] = machine
	d.mu.Unlock()
	d.prepareBoot(n)
	n.Start().Await()
}

// awaitFailover waits until the VM runs on the host of its copy, and checks the commits there. On a busy machine,
// the writer may have dropped a slow copy just before the fault. The VM must then wait.
func (d *database) awaitFailover() {
	d.t.Helper()
	status := d.awaitStatus("the failover", func(s *blixardv1.VMStatus) bool { return s.Node == d.mirror.Name || len(s.CopyNodes) == 0 })
	if status.Node != d.mirror.Name {
		d.t.Logf("no failover, because the copy was dropped before the fault: %s", status.Message)
		return
	}
	d.awaitCommits()
	d.checkCommits()
}

// cutBoth cuts the power of both copies. Either copy alone must have all commits.
func (d *database) cutBoth() {
	d.cutPower(d.writer, d.mirror)
	if d.random.IntN(3) == 0 {
		d.powerOn(d.writer)
		d.awaitCommits()
		d.checkCommits()
		d.powerOn(d.mirror)
		return
	}
	d.powerOn(d.mirror)
	d.awaitFailover()
	d.powerOn(d.writer)
}

// cutDuringCatchUp cuts the power of a host while the copy has only a part of what it has missed.
func (d *database) cutDuringCatchUp(victim *Node) {
	d.Must("cluster", "settings", "set", "--catch-up-rate", "1MiB")
	d.cutPower(d.mirror)
	d.addBallast()
	d.powerOn(d.mirror)
	d.awaitStatus("the catch-up", func(s *blixardv1.VMStatus) bool {
		return slices.ContainsFunc(copiesOf(s)[:2], func(c *blixardv1.VolumeCopy) bool {
			return c.State == blixardv1.CopyState_COPY_STATE_CATCHING_UP && c.Partial
		})
	})
	time.Sleep(time.Duration(d.random.IntN(2000)) * time.Millisecond)
	d.cutPower(victim)
	if victim == d.writer {
		time.Sleep(16 * time.Second) // longer than a failover, which would lose commits
	}
	d.Must("cluster", "settings", "set", "--catch-up-rate", "100MiB")
	d.powerOn(victim)
}

// partition changes the switch's ports of some machines until the VM has continued without one of its copies.
func (d *database) partition(change, undo string, nodes ...*Node) {
	set := func(how string) {
		for _, n := range nodes {
			d.lan.Run("ip link set port%d %s", d.indexOf(n), how)
		}
	}
	set(change)
	d.awaitStatus("the loss of a copy", func(s *blixardv1.VMStatus) bool { return len(s.CopyNodes) == 0 })
	d.awaitCommits()
	set(undo)
}

// fillDisk leaves a host without free space until the VM has continued without the copy there.
func (d *database) fillDisk(n *Node) {
	release := d.disks[n].fill()
	d.poll("the loss of the copy on "+n.Name, func() error {
		d.addBallast()
		if s := d.awaitStatus("an answer", func(*blixardv1.VMStatus) bool { return true }); s.Node == n.Name || slices.Contains(s.CopyNodes, n.Name) {
			return errors.New("the copy is in sync")
		}
		return nil
	})
	d.awaitCommits()
	release()
	if !n.Alive() { // a daemon exits when its database can't grow, and systemd would restart it
		n.Start().Await()
	}
}

// moveLive moves the VM, which must not restart.
func (d *database) moveLive(to *Node) {
	const started = "select pg_postmaster_start_time()"
	before := d.query(started)[0]
	d.isMoving.Store(true)
	d.Must("vm", "migrate", "db", "--to", to.Name)
	d.poll("the end of the source", func() error {
		if len(d.writer.RunningVMs()) > 0 {
			return errors.New("its hypervisor runs")
		}
		return nil
	})
	d.isMoving.Store(false)
	if after := d.query(started)[0]; after != before {
		d.t.Errorf("the server has restarted during the move, at %s", after)
	}
}

// checkFiles checks the tables and indexes, stops the VM, and checks that the copies are clean and equal.
func (d *database) checkFiles() {
	d.Must("exec", "-u", "postgres", "db", "pg_amcheck", "--install-missing", "--heapallindexed", "--parent-check", "postgres")
	d.Must("exec", "db", "mkdir", postgresData+"/lost+found") // the agent has removed it, and e2fsck requires it
	d.awaitRest()
	d.Must("stop", "db")
	disks := orPanic(filepath.Glob(d.writer.DataDir + "/host/volumes/*/disk"))
	for _, disk := range disks {
		sums := map[string]bool{}
		for _, n := range []*Node{d.writer, d.mirror} {
			file := n.DataDir + strings.TrimPrefix(disk, d.writer.DataDir)
			sums[hashDisk(d.t.Context(), file)] = true
			// A guest syncs its root at the end, and does not unmount it. So the journal of a writable layer is replayed first.
			for _, flags := range [][]string{{"e2fsck", "-p", "-E", "journal_only"}, {"e2fsck", "-f", "-n"}} {
				if _, err := runTool(append(flags, file)...); err != nil {
					d.t.Error(err)
				}
			}
		}
		if len(sums) != 1 {
			d.t.Errorf("the copies of %s differ", disk)
		}
	}
	if len(disks) != 2 {
		d.t.Errorf("the writer has the disks %q, want the volume and the writable layer", disks)
	}
}

// hashDisk returns a hash of a file's content that doesn't depend on its holes.
func hashDisk(ctx context.Context, path string) string {
	file := orPanic(os.Open(path))
	hash := sha256.New()
	defer file.Close()
	orPanic(0, hostfs.EachBlock(ctx, file, orPanic(file.Stat()).Size(), func(at int64, data []byte) error {
		for sector := range slices.Chunk(data, 512) {
			if !hostfs.IsZero(sector) {
				fmt.Fprintf(hash, "%d %s", at, sector)
			}
			at += 512
		}
		return nil
	}))
	return string(hash.Sum(nil))
}
