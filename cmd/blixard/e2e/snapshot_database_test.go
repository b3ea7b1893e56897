package e2e

import (
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/testtier"
)

// PostgreSQL has its data in a named volume, and its process id and sockets in the writable layer. Both must fit the
// memory of the snapshot.
func TestDatabaseIsRevertedAndMovedOffline(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	const (
		insert  = "insert into records select g, repeat(md5(g::text), 8) from generate_series"
		summary = "select count(*) || ' ' || md5(string_agg(body, '' order by id)) from records"
		started = "select pg_postmaster_start_time()"
	)

	d := startMachines(t, tolerantLease(), "postgres:17")
	expect := func(when, sql, want string) {
		t.Helper()
		if got := d.query(sql)[0]; got != want {
			t.Fatalf("%s: %s returned %q, want %q", when, sql, got, want)
		}
	}

	d.Must("run", "-d", "--name", "db", "-v", "pgdata:"+postgresData, "-p", "5432:5432", "-m", "256m", "--stop-timeout", "2m",
		"-e", "POSTGRES_PASSWORD=example", "-e", "POSTGRES_INITDB_ARGS=--data-checksums", "-e", "POSTGRES_HOST_AUTH_METHOD=trust",
		"postgres:17", "-c", "shared_buffers=16MB")
	d.query("create table if not exists records (id bigint primary key, body text unique)")
	d.query(insert + "(1, 3000) g on conflict do nothing")
	d.Must("exec", "db", "sh", "-c", "echo before >/note")
	atSnapshot := d.query(summary)[0]
	startTime := d.query(started)[0]
	d.Must("snapshot", "create", "db", "before")

	d.query("delete from records where id % 3 = 0; " + insert + "(5001, 8000) g on conflict do nothing; checkpoint")
	d.Must("exec", "db", "sh", "-c", "echo after >/note; sync")
	if d.query(summary)[0] == atSnapshot {
		t.Fatal("the table has not changed")
	}

	d.Must("-y", "snapshot", "restore", "before")
	expect("after the revert", summary, atSnapshot)
	expect("after the revert", started, startTime)
	d.AwaitOutput("pgdata", "disk", "list", "--orphaned")

	d.query(insert + "(9001, 9100) g on conflict do nothing")
	beforeMove := d.query(summary)[0]
	source := d.HostOf("db")
	target := d.nodes[slices.IndexFunc(d.nodes, func(n *Node) bool { return n != source })]
	d.Must("vm", "migrate", "--offline", "db", "--to", target.Name)
	if host := d.HostOf("db"); host != target {
		t.Fatalf("the VM is on %s, want %s", host.Name, target.Name)
	}

	// The guest has booted, so these answers come from the disks.
	expect("after the move", summary, beforeMove)
	if note := strings.TrimSpace(d.Must("exec", "db", "cat", "/note")); note != "before" {
		t.Errorf("the writable layer has the note %q, want that of the snapshot", note)
	}
	d.Must("exec", "-u", "postgres", "db", "pg_amcheck", "--install-missing", "--heapallindexed", "--parent-check", "postgres")
}
