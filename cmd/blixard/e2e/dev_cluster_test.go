package e2e

import (
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/local"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// startDevCluster starts 'blixard cluster dev', and waits for its welcome text.
func startDevCluster(c *Cluster, env string, args ...string) (cmd *exec.Cmd, out string, said *strings.Builder) {
	c.t.Helper()
	cmd = c.Command(testContext(c.t), append([]string{"cluster", "dev"}, args...)...)
	said = &strings.Builder{}
	cmd.Env = append(cmd.Env, env)
	cmd.Stderr = said
	pipe, err := cmd.StdoutPipe()
	if err != nil {
		c.t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		c.t.Fatal(err)
	}
	for b := make([]byte, 1000); !strings.Contains(out, "Ctrl-C"); {
		n, err := pipe.Read(b)
		out += string(b[:n])
		if err != nil {
			cmd.Wait()
			c.t.Fatalf("up ended: %s%s", out, said)
		}
	}
	return cmd, out, said
}

func TestUpRestartsKeptCluster(t *testing.T) {
	t.Parallel()
	c := &Cluster{t: t}
	dir := filepath.Join(t.TempDir(), "kept")
	for i := range 2 { // the second run reuses the kept cluster
		cmd, text, _ := startDevCluster(c, "", "--nodes", "2", "--dir", dir, "--lease", "3s")
		_, server, _ := strings.Cut(text, "BLIXARD_SERVER=")
		server, _, _ = strings.Cut(server, "\n")
		if i == 0 {
			c.Must("--server", server, "vm", "create", "web", "--process", "--", "/bin/sleep", "1000")
		} else if out := c.Must("--server", server, "vm", "list", "-o", "name"); out != "web\n" {
			t.Errorf("it has kept %q", out)
		}
		if r := c.Run("cluster", "dev", "--nodes", "2", "--dir", dir); r.code == 0 || !strings.Contains(r.err, "another 'blixard cluster dev'") {
			t.Errorf("a second one on the same folder: %v", r)
		}
		if strings.Count(text, "127.0.0.1:") < 2 || strings.Count(text, "unix://") < 2 {
			t.Errorf("up says %s", text)
		}
		cmd.Process.Signal(os.Interrupt)
		if err := cmd.Wait(); err != nil {
			t.Errorf("up ended with %v", err)
		}
	}
}

func TestUpKeepsForeignFiles(t *testing.T) {
	t.Parallel()
	c := &Cluster{t: t}
	dir := t.TempDir()
	mine := filepath.Join(dir, "mine")
	if err := os.WriteFile(mine, []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	c.Fails(failure.ExitUsage, []string{"contains other files, such as mine"}, "cluster", "dev", "--nodes", "1", "--dir", dir)
	c.Fails(failure.ExitUsage, []string{"not a directory"}, "cluster", "dev", "--nodes", "1", "--dir", mine)
	if entries, err := os.ReadDir(dir); err != nil || len(entries) != 1 || entries[0].Name() != "mine" {
		t.Fatalf("what is left: %v, %v", entries, err)
	}
}

// The next 'blixard cluster dev' cleans up after a killed one. In a cluster of one host, nothing else would
// end the VMs.
func TestUpCleansUpAfterKill(t *testing.T) {
	t.Parallel()
	c := &Cluster{t: t}
	tmp := "TMPDIR=" + t.TempDir()
	cmd, _, _ := startDevCluster(c, tmp, "--nodes", "1")
	files, _ := filepath.Glob(filepath.Join(strings.TrimPrefix(tmp, "TMPDIR="), "blixard-dev-*", "up.json"))
	if len(files) != 1 {
		t.Fatalf("%q", files)
	}
	var state struct{ Nodes []*local.Node }
	b, err := os.ReadFile(files[0])
	if err != nil || json.Unmarshal(b, &state) != nil {
		t.Fatalf("%s, %v", b, err)
	}
	n := state.Nodes[0]
	t.Cleanup(func() { n.Release() })
	c.Must("--server", n.Socket(), "vm", "create", "web", "--process", "--", "/bin/sleep", "1000")
	cmd.Process.Kill()
	cmd.Wait()
	c.Eventually(20*time.Second, "the node ends", func() error {
		if syscall.Kill(n.PID, 0) == nil {
			return errors.New("it lives")
		}
		return nil
	})
	if len(n.RunningVMs()) != 1 {
		t.Fatal("this test shows nothing: the VM is dead already")
	}
	cmd, _, said := startDevCluster(c, tmp, "--nodes", "1")
	if !strings.Contains(said.String(), "was killed") || !strings.Contains(said.String(), "were ended") {
		t.Errorf("said %q", said)
	}
	if fileExists(files[0]) || len(n.RunningVMs()) != 0 {
		t.Error("something is left")
	}
	cmd.Process.Signal(os.Interrupt)
	if err := cmd.Wait(); err != nil {
		t.Errorf("up ended with %v", err)
	}
}
