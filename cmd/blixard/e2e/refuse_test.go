package e2e

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// Invalid input gets an explanation, and an exit code that scripts can distinguish.

func TestBadInputIsRejected(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	dir := t.TempDir()
	junk := filepath.Join(dir, "junk")
	if err := os.WriteFile(junk, []byte("no kernel"), 0o600); err != nil {
		t.Fatal(err)
	}
	sleep := []string{"--process", "--", "/bin/sleep", "1000"}
	with := func(a ...string) []string { return append(append([]string{"vm", "create"}, a...), sleep...) }

	for _, name := range []string{"Web", "-web", "web-", "we b", "web/..", "../web", "wéb", "web\n", "$(reboot)", "'; drop",
		strings.Repeat("a", 64), "..", ".", "%2e", `a"b`, "a\\b", "a\x1b[2Jb"} {
		r := c.Fails(failure.ExitUsage, nil, append([]string{"vm", "create", "--process", "--", name}, sleep[2:]...)...)
		if strings.Contains(r.err, "\x1b[2J") {
			t.Errorf("the name %q draws on the terminal", name)
		}
	}
	for _, test := range []struct {
		args  []string
		words []string
	}{
		{[]string{"vm", "creat", "web"}, []string{"creat"}},
		{[]string{"vm", "create"}, []string{"name"}},
		{[]string{"vm", "create", "web"}, []string{"--kernel"}},
		{[]string{"vm", "create", "web", "--bogus"}, []string{"--bogus"}},
		{with("web", "--vcpus", "-1"), nil},
		{with("web", "--vcpus", "99999999999999"), nil},
		{with("web", "--vcpus", "257"), []string{"vcpus"}},
		{with("web", "--memory", "18446744073709551615"), []string{"memory"}},
		{with("web", "--memory", "3"), []string{"memory"}},
		{with("web", "--restart", "sometimes"), []string{"always, on-failure, never"}},
		{with("web", "--hypervisor", "vmware"), []string{"qemu"}},
		{with("web", "--label", "a b=c"), []string{"label"}},
		{with("web", "--priority", "2000"), []string{"priority"}},
		{[]string{"vm", "create", "web", "--kernel", dir}, []string{"not a regular file"}},
		{[]string{"vm", "create", "web", "--kernel", junk, "--disk", "size=abc"}, []string{"size=abc"}},
		{[]string{"vm", "create", "web", "--process"}, []string{"after --"}},
		{[]string{"-o", "xml", "vm", "list"}, []string{"xml"}},
		{[]string{"--timeout", "-3s", "vm", "list"}, []string{"--timeout"}},
	} {
		c.Fails(failure.ExitUsage, append(test.words, "blixard:"), test.args...)
	}
	if out := c.Must(append([]string{"vm", "create", "ok", "--validate-only"}, sleep...)...); out != "VM ok is valid; nothing was created\n" {
		t.Errorf("--validate-only says %q", out)
	}
	c.Fails(failure.ExitNotFound, []string{"vmlinuz-none"}, "vm", "create", "web", "--kernel", "vmlinuz-none")
	c.Fails(failure.ExitNotFound, nil, "vm", "create", "web", "--kernel", "sha256:"+strings.Repeat("0", 64))
	c.Fails(failure.ExitNotFound, []string{"nobody"}, "vm", "delete", "nobody")
	c.Fails(failure.ExitNotFound, nil, "vm", "logs", "nobody")
	c.Fails(failure.ExitNotFound, nil, "node", "get", "nobody")
	if out := c.Must("vm", "list", "-o", "name"); out != "" {
		t.Errorf("these were made: %s", out)
	}
}

func TestBadSpecFilesAreRejected(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	r := c.RunInput("name: web\nvcpu: 2\nprocess: {argv: [/bin/true]}\n", "vm", "create", "-f", "-")
	if r.code != failure.ExitUsage || !strings.Contains(r.err, `standard input:2: unknown field "vcpu"; did you mean "vcpus"`) {
		t.Errorf("unknown field: %v", r)
	}
	r = c.RunInput("name: one\nprocess: {argv: [/bin/sleep, '1000']}\n---\nname: two\nprocess: {argv: [/bin/sleep, '1000']}\n", "vm", "create", "-f", "-")
	if r.code != 0 {
		t.Errorf("two documents: %v", r)
	}
	r = c.RunInput("name: one\nprocess: {argv: [/bin/true]}\n---\nname: three\nprocess: {argv: [/bin/sleep, '1000']}\n", "vm", "create", "-f", "-")
	if r.code != failure.ExitPartial {
		t.Errorf("one of two documents is there already: %v", r)
	}
}

func TestServeRejectsBadConfig(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.Node(1)
	expect := func(what string, r result, code int, words ...string) {
		t.Helper()
		if r.code != code {
			t.Errorf("%s: want exit %d, got %v", what, code, r)
		}
		for _, w := range words {
			if !strings.Contains(r.err, w) {
				t.Errorf("%s: %q is not in\n%s", what, w, r.err)
			}
		}
	}

	other := c.Add()
	expect("port in use", runAndCapture(t, other.serveCommand("--listen", n.Addr), ""), 1, "cannot listen on "+n.Addr, "in use", "--listen")
	free, err := freeAddress()
	if err != nil {
		t.Fatal(err)
	}
	expect("two daemons on one data directory", runAndCapture(t, n.serveCommand("--listen", free), ""), 1, "in use by another daemon", "--data-dir")
	expect("an unknown kind", runAndCapture(t, other.serveCommand("--allow", "all"), ""), failure.ExitUsage, "process or nix")
	expect("a certificate for a node", runAndCapture(t, other.serveCommand("--tls-cert", "/nonexistent"), ""), failure.ExitUsage, "cluster init --ca")
	expect("no such address", runAndCapture(t, other.serveCommand("--listen", "192.0.2.1:7946"), ""), 1)
	expect("a bad role", runAndCapture(t, other.serveCommand("--role", "boss"), ""), failure.ExitUsage, "server or host")

	toml := filepath.Join(t.TempDir(), "blixard.toml")
	if err := os.WriteFile(toml, []byte("name = \"x\"\nlisten_on = \"y\"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	expect("an unknown key", runAndCapture(t, other.serveCommand("--config", toml), ""), failure.ExitUsage, "line 2", "listen_on")

	n.Stop()
	expect("the data directory of another node", runAndCapture(t, n.serveCommand("--name", "somebody"), ""), 1, "belongs to the node n1", "somebody")
	expect("other roles", runAndCapture(t, n.serveCommand("--role", "server"), ""), 1, "other roles")
	n.Start().Await()
	os.RemoveAll(other.RunAt)
	c.nodes = c.nodes[:1]
	c.AwaitReady()
}

func TestInitSuggestsRenewForShortLease(t *testing.T) {
	t.Parallel()
	c := &Cluster{t: t}
	c.Fails(failure.ExitUsage, []string{"--renew", "blixard cluster init --lease 3s --renew 600ms"}, "--server", "127.0.0.1:1", "cluster", "init", "--lease", "3s")
}

func TestNodeWithoutClusterSuggestsInit(t *testing.T) {
	t.Parallel()
	c := &Cluster{t: t, dir: t.TempDir()}
	t.Cleanup(c.tearDown)
	c.Add().Start().Await()
	c.Fails(failure.ExitConflict, []string{"not in a cluster", "cluster init"}, "vm", "list")
	c.Must("cluster", "status")
	c.Must("cluster", "init", "--lease", "3s", "--renew", "600ms")
	c.Fails(failure.ExitConflict, []string{"already"}, "cluster", "init")
	c.Must(createTicker("web")...)
}

func TestUnreachableServerIsExplained(t *testing.T) {
	t.Parallel()
	c := &Cluster{t: t}
	address, err := freeAddress()
	if err != nil {
		t.Fatal(err)
	}
	c.Fails(failure.ExitError, []string{"check that a node runs"}, "--server", address, "vm", "list")
}

func postJSON(t *testing.T, n *Node, url, body string) string {
	t.Helper()
	r, err := n.HTTP().Post("https://blixard"+url, "application/json", strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	b, err := io.ReadAll(r.Body)
	if err != nil || r.StatusCode != 200 {
		t.Fatalf("%s: %d %v %s", url, r.StatusCode, err, b)
	}
	return string(b)
}

func TestEmptyFileIsRejectedByName(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	kernel, _ := guestFiles(t)
	empty := filepath.Join(t.TempDir(), "initrd")
	if err := os.WriteFile(empty, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	c.Fails(failure.ExitUsage, []string{empty + " is empty", "next:"}, "vm", "create", "web", "--kernel", kernel, "--initrd", empty)
	c.Fails(failure.ExitUsage, []string{empty + " is empty", "next:"}, "image", "push", empty, "initrd")
}
