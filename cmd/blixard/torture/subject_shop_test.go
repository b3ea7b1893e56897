package torture_test

import (
	"context"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/blixard/blixard/cmd/blixard/e2e"
	"github.com/blixard/blixard/cmd/blixard/torture"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/storage/blockserver"
)

// shopSubject is the compose project in testdata: PostgreSQL with two copies, and two replicas of nginx without data.
type shopSubject struct {
	*tortureRun
	images  map[string]string // directories, by name
	commits commitLog
	version atomic.Int64
}

const databaseVM = "db"

func newShopSubject(r *tortureRun) subject {
	r.shop = &shopSubject{tortureRun: r, images: map[string]string{}}
	for _, name := range []string{"postgres:17", "nginx"} {
		r.shop.images[name] = e2e.WriteImage(r.t, name)
	}
	return r.shop
}

func (s *shopSubject) vms() []string { return []string{databaseVM, "web-1", "web-2"} }

func (s *shopSubject) create() {
	s.say("deploying PostgreSQL and nginx")
	for name, dir := range s.images {
		s.insist("image", "load", "-i", dir, "--name", name)
	}
	s.await("the first deploy", func() error { return s.runCommand(s.deployCommand(*tortureTimeout)).asError() })

	s.await("the first start of PostgreSQL", func() error {
		_, err := s.query("create table if not exists records (id bigint primary key, body text unique)")
		return err
	})
}

// deployCommand returns a deploy with a new version of web.
func (s *shopSubject) deployCommand(timeout time.Duration) *exec.Cmd {
	cmd := s.command(s.machines, timeout, "deploy", "--yes", "-f", "testdata/compose.yaml")
	cmd.Env = append(cmd.Env, fmt.Sprint("VERSION=", s.version.Add(1)))
	return cmd
}

// deleteReplacedLayers deletes the writable layers that a drain or a failover of nginx has orphaned: see "New disks" in disks.md.
func (s *shopSubject) deleteReplacedLayers() error {
	ctx, cancel := context.WithTimeout(s.ctx, briefly)
	defer cancel()
	list, err := s.api.API.Disk.ListOrphanedDisks(ctx, &blixardv1.ListOrphanedDisksRequest{})
	if err != nil {
		return err
	}

	for _, disk := range list.Disks {
		if strings.HasPrefix(disk.Vm, "web-") {
			s.say("deleting an orphaned layer of %s on %s: %s", disk.Vm, disk.Node, disk.Reason)
			s.insist("disk", "purge", "-y", disk.Node+"/"+disk.Id)
		}
	}
	return nil
}

func (s *shopSubject) remove() {
	s.await("the list of orphaned disks", s.deleteReplacedLayers)
	s.await("the deletion of the shop", func() error {
		return s.blixard(e2e.BootTimeout, "compose", "-f", "testdata/compose.yaml", "down", "--yes", "--volumes").asError()
	})
}

func (s *shopSubject) clients() []subjectClient {
	web := subjectClient{service: "nginx", pause: 250 * time.Millisecond, ask: s.getPage}
	return append(s.committers("PostgreSQL", 50*time.Millisecond, s.newCommitter), web)
}

func connectToPostgres(dial e2e.Dialer) (*e2e.PostgresConn, error) {
	conn, err := dial("5432")
	if err != nil {
		return nil, err
	}
	return e2e.LogInToPostgres(conn, e2e.RequestTimeout)
}

// newCommitter returns a request that commits a row. It keeps its connection until an error.
func (s *shopSubject) newCommitter(dial e2e.Dialer) func() error {
	var conn *e2e.PostgresConn
	return func() (err error) {
		if conn == nil {
			if conn, err = connectToPostgres(dial); err != nil {
				return err
			}
		}

		err = s.commits.commit(func(id int64) error {
			_, err := conn.Query(e2e.InsertRecord(fmt.Sprint(id)))
			return err
		})
		if err != nil {
			conn.Close()
			conn = nil
		}
		return err
	}
}

func (s *shopSubject) getPage() error {
	conn, err := s.dialFloating("80")
	if err != nil {
		return err
	}
	defer conn.Close()

	_ = conn.SetDeadline(time.Now().Add(e2e.RequestTimeout))
	if _, err := io.WriteString(conn, "GET / HTTP/1.0\r\n\r\n"); err != nil {
		return err
	}
	answer, err := io.ReadAll(conn)
	if err == nil && !strings.HasPrefix(string(answer), "HTTP/1.1 200") {
		return fmt.Errorf("the answer is %q", answer)
	}
	return err
}

func (s *shopSubject) query(sql string) ([]string, error) {
	conn, err := connectToPostgres(s.dialFloating)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return conn.Query(sql)
}

func (s *shopSubject) log() *commitLog { return &s.commits }

func (s *shopSubject) examine() { s.addLedger(s.readBack()) }

func (s *shopSubject) readBack() torture.Ledger {
	ledger := s.readLedger("PostgreSQL", &s.commits, s.readRows)
	if ledger.Unreadable == "" {
		ledger.Damage = s.findDamage()
	}
	return ledger
}

// readRows returns the rows that have the right content.
func (s *shopSubject) readRows() (ids []int64, err error) {
	column, err := s.query("select id from records where body = repeat(md5(id::text), 8)")
	for _, text := range column {
		ids = append(ids, orPanic(strconv.ParseInt(text, 10, 64)))
	}
	return ids, err
}

// findDamage checks the tables and indexes, stops the VM, and compares its copies.
func (s *shopSubject) findDamage() (damage []string) {
	// On a busy machine, a lease can end without a fault. So each step gets several attempts. Real damage fails all of them.
	for _, args := range [][]string{
		{"exec", "-u", "postgres", databaseVM, "pg_amcheck", "--install-missing", "--heapallindexed", "--parent-check", "postgres"},
		{"stop", databaseVM},
	} {
		if err := s.retry(args[0], time.Minute, func() error { return s.blixard(e2e.BootTimeout, args...).asError() }); err != nil {
			return []string{fmt.Sprintf("blixard %s: %v", strings.Join(args, " "), err)}
		}
	}

	if err := s.retry("equal copies", time.Minute, s.compareCopies); err != nil {
		return []string{err.Error()}
	}
	return nil
}

// compareCopies reads the files of the in-sync copies on their hosts.
func (s *shopSubject) compareCopies() error {
	volume, err := s.volume()
	if err != nil {
		return err
	}

	hostByHash := map[string]string{}
	for _, m := range s.holdersOf(volume) {
		hostByHash[e2e.HashDisk(s.t.Context(), filepath.Join(m.dirOfCopy(volume), blockserver.DiskFile))] = m.Name
	}
	if len(hostByHash) != 1 {
		return fmt.Errorf("the in-sync copies have %d versions: %v", len(hostByHash), volume.Replication.GetCopies())
	}
	return nil
}

// volume returns the volume of PostgreSQL.
func (s *shopSubject) volume() (*blixardv1.VMVolume, error) {
	ctx, cancel := context.WithTimeout(s.ctx, briefly)
	defer cancel()
	vm, err := s.api.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: databaseVM})
	if err != nil {
		return nil, err
	}
	return vm.Status.Volumes[0], nil
}

// holdersOf returns the machines with an in-sync copy of a volume.
func (r *tortureRun) holdersOf(volume *blixardv1.VMVolume) (holders []*tortureMachine) {
	for _, c := range volume.Replication.GetCopies() {
		for _, m := range r.machines {
			if c.InSync && c.Node == m.Name {
				holders = append(holders, m)
			}
		}
	}
	return holders
}

func (m *tortureMachine) dirOfCopy(volume *blixardv1.VMVolume) string {
	return filepath.Join(m.DataDir, "host", "volumes", volume.Uid)
}
