package e2e

import (
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/testtier"
)

// TestOverlayCommandsOfDocs runs the first console block of docs/spec/networks.md. Only the floating address differs.
func TestOverlayCommandsOfDocs(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	_, block, _ := strings.Cut(string(orPanic(os.ReadFile("../../../docs/spec/networks.md"))), "```console\n")
	block, _, _ = strings.Cut(strings.ReplaceAll(block, "192.168.1.50", floatingAddresses[0]), "```")
	var commands [][]string
	for line := range strings.Lines(block) {
		line, _, _ = strings.Cut(strings.TrimPrefix(line, "$ blixard "), "#")
		commands = append(commands, strings.Fields(line))
	}
	if len(commands) != 5 {
		t.Fatalf("the block has %d commands, want 5", len(commands))
	}
	o := newOverlay(t, threeHosts...)
	o.startForImages(tolerantLease(), "postgres:17", "nginx")
	run := func(args []string) {
		t.Helper()
		r := o.Run(args...)
		t.Logf("blixard %s: %v", strings.Join(args, " "), r)
		if r.code != 0 {
			t.FailNow()
		}
	}

	run(commands[0])
	o.awaitPostgres("db")
	o.Must("node", "cordon", o.HostOf("db").Name)
	psql := o.openScreen(commands[1]...)
	psql.expect("", `postgres=# `)
	psql.expect("select 'server ' || host(inet_server_addr());\r", `server (`+strings.Join(o.addressesOf("db"), "|")+`)\s`)
	psql.expectExit("\\q\r", 0)
	o.expectOutput(`^db\n$`, "ps", "-aq")

	for _, args := range commands[2:] {
		run(args)
	}
	for _, address := range []string{netnstest.Address(1), netnstest.Address(2), netnstest.Address(3), floatingAddresses[0]} {
		o.Eventually(bootTimeout, "nginx answers at "+address, func() error { return fetchPage(o.client, address+":80", "Welcome to nginx") })
	}

	run(strings.Fields("run -d --name shopper --network shop postgres:17 sleep 1000"))
	o.expectOutput(`no response\n.*no response\n`, "exec", "shopper", "sh", "-c", "pg_isready -h db; pg_isready -h "+o.addressesOf("db")[0]+"; true")
}

// awaitPostgres waits until the server in a VM accepts connections.
func (c *Cluster) awaitPostgres(name string) {
	c.t.Helper()
	c.Eventually(bootTimeout, "PostgreSQL is ready", func() error {
		if r := c.Run("logs", "--no-saved", name); !strings.Contains(r.out+r.err, "ready to accept connections") {
			time.Sleep(time.Second)
			return fmt.Errorf("%v", r)
		}
		return nil
	})
}

// fetchPage checks that the first page of a web server contains a text.
func fetchPage(from *netnstest.Namespace, address, want string) error {
	conn, err := from.Dial("tcp", nil, address, time.Second)
	if err != nil {
		return err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(20 * time.Second))
	_, _ = io.WriteString(conn, "GET / HTTP/1.0\r\n\r\n") // the read fails too
	if page, err := io.ReadAll(conn); !strings.Contains(string(page), want) {
		return fmt.Errorf("received %q: %w", page, err)
	}
	return nil
}
