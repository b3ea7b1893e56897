package e2e

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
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

// Either copy alone must have all commits. A client on each host commits numbered rows.
func TestCommitsSurvivePowerCutOfBothCopies(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	d := startDatabase(t)

	t.Log("the mirror returns first")
	d.cutPower(d.writer, d.mirror)
	d.powerOn(d.mirror)
	d.awaitFailover()
	d.powerOn(d.writer)
	d.awaitRest()

	t.Log("the writer returns first")
	d.cutPower(d.writer, d.mirror)
	d.powerOn(d.writer)
	d.awaitCommits()
	d.checkCommits()
	d.powerOn(d.mirror)
	d.checkFiles()
}

// database is the VM db, with two copies on three hosts.
type database struct {
	*rig
	// The roles when the current fault began. No fault hits the third host, so the test sends its requests there.
	writer, mirror, third *Node
	lastRow               atomic.Int64

	confirmed []string // the ids of the rows whose commit a client has seen; rig.mu guards them
}

// startMachines starts three hosts whose power can be cut, without a VM.
func startMachines(t testing.TB, settings *logv1.Settings, images ...string) *database {
	d := newDatabaseHosts(t, len(threeHosts))
	d.startWithAdmins(settings, images...)
	return d
}

// newDatabaseHosts returns hosts whose daemons have not started yet.
func newDatabaseHosts(t testing.TB, count int) *database {
	hosts := newRig(t, count)
	return &database{rig: hosts, third: hosts.Node(1)}
}

func startDatabase(t *testing.T) *database {
	d := startMachines(t, &logv1.Settings{LeaseMs: 6000, RenewMs: 1000}, "postgres:17")
	d.runPostgres()

	var background sync.WaitGroup
	t.Cleanup(background.Wait)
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
	d.query("create table if not exists records (id bigint primary key, body text unique)")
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

func (d *database) powerOn(n *Node) {
	d.t.Helper()
	d.replaceNetwork(n)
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
