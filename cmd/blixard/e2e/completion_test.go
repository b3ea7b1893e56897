package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Bash completes commands, flags, and the names of VMs and nodes.
func TestBashCompletesCommandLines(t *testing.T) {
	bash, err := exec.LookPath("bash")
	if err != nil {
		t.Skip("there is no bash here")
	}
	t.Parallel()
	c := startCluster(t, 1)
	for _, name := range []string{"web", "web2", "db"} {
		c.Must("vm", "create", name, "--process", "--", "/bin/sleep", "1000")
	}
	// On Tab, bash runs the command registered with `complete -C`, with the line in COMP_LINE.
	script := `source <(blixard completion bash)
read -r _ _ _ _ _ _ command _ < <(complete -p blixard)
export COMP_LINE="$1" COMP_POINT=${#1}
eval "$command blixard"`
	for line, want := range map[string][]string{
		"blixard vm sta":               {"start"},
		"blixard vm start w":           {"web", "web2"},
		"blixard vm delete web web2 d": {"db"},
		"blixard vm migrate web --to ": {"n1"},
		"blixard node get ":            {"n1"},
		"blixard vm delete --vol":      {"--volumes"},
		"blixard completion ":          {"bash", "fish", "zsh"},
	} {
		cmd := exec.Command(bash, "--norc", "-c", script, "bash", line)
		cmd.Env = append(os.Environ(), "PATH="+bin+string(filepath.ListSeparator)+os.Getenv("PATH"), "BLIXARD_SERVER="+c.serverList(), "BLIXARD_TOKEN="+c.tls.Bearer())
		out, err := cmd.CombinedOutput()
		got := strings.Fields(string(out))
		if slices.Sort(got); err != nil || !slices.Equal(got, want) {
			t.Errorf("%q is completed to %q, want %q (%v)", line, got, want, err)
		}
	}
}

// The code for zsh and fish works in a shell without any start-up file.
func TestZshAndFishCompleteCommandLines(t *testing.T) {
	t.Parallel()
	for _, shell := range []struct {
		name, script, want string
		args               []string
	}{
		{"zsh", "source <(blixard completion zsh) && print $_comps[blixard]", "_bash_complete", []string{"-f", "-c"}},
		{"fish", "blixard completion fish | source; complete -C 'blixard vm sta'", "start", []string{"--no-config", "-c"}},
	} {
		t.Run(shell.name, func(t *testing.T) {
			path, err := exec.LookPath(shell.name)
			if err != nil {
				t.Skip("there is no " + shell.name + " here")
			}
			cmd := exec.Command(path, append(shell.args, shell.script)...)
			cmd.Env = append(os.Environ(), "HOME="+t.TempDir(), "PATH="+bin+string(filepath.ListSeparator)+os.Getenv("PATH"))
			if out, err := cmd.CombinedOutput(); err != nil || !strings.HasPrefix(strings.TrimSpace(string(out)), shell.want) {
				t.Errorf("%v: %s", err, out)
			}
		})
	}
}

// Events can be filtered by node and period, and VMs can be deleted by label.
func TestEventsAndDeleteAcceptFilters(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	c.Must("vm", "create", "a", "--label", "run=7", "--process", "--", "/bin/sleep", "1000")
	c.Must("vm", "create", "b", "--label", "run=7", "--process", "--", "/bin/sleep", "1000")
	c.Must("vm", "create", "c", "--process", "--", "/bin/sleep", "1000")
	host := c.HostOf("a").Name
	for _, line := range strings.Split(strings.TrimSpace(c.Must("events", "--node", host)), "\n") {
		if !strings.Contains(line, host) {
			t.Errorf("this is not an event of %s: %s", host, line)
		}
	}
	if out := c.Must("events", "--since", "1h"); !strings.Contains(out, "VMPlaced") {
		t.Errorf("nothing happened within an hour:\n%s", out)
	}
	if out := c.Must("events", "--since", "1ns"); out != "" {
		t.Errorf("this is older than a nanosecond:\n%s", out)
	}
	c.Fails(2, []string{"neither a revision nor a period"}, "events", "--since", "yesterday")
	if out := c.Must("node", "top", "--once", "--interval", "1s"); !strings.Contains(out, "n1") || !strings.Contains(out, "n2") {
		t.Error(out)
	}
	c.Fails(2, []string{"--label cannot be combined"}, "vm", "delete", "-l", "run=7", "c")
	c.Must("vm", "delete", "-l", "run=7")
	if out := c.Must("vm", "list", "-o", "name"); strings.TrimSpace(out) != "c" {
		t.Errorf("these are left: %s", out)
	}
}

// A node's labels change without a restart, and VMs that waited for one start.
func TestNodeLabelsChangeWhileItRuns(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2, func(o *options) { o.flags = func(int) []string { return []string{"--label", "rack=a"} } })
	create := []string{"vm", "create", "web", "--require", "zone=b", "--process", "--", "/bin/sleep", "1000"}
	c.Fails(failure.ExitConflict, []string{"does not have the label zone=b"}, create...)
	c.Must("node", "label", "n2", "zone=b", "rack=b")
	c.Await("web", 30*time.Second, "runs on n2", func(v *logv1.VM, node string) bool {
		return node == "n2" && v.GetStatus().GetPhase() == logv1.Phase_PHASE_RUNNING
	})
	c.Must("node", "label", "n2", "zone-", "rack-")
	if out := c.Must("node", "get", "n2"); !strings.Contains(out, "labels: rack=a\n") {
		t.Errorf("n2 has its first label again: %s", out)
	}
	if vm, _ := c.VM("web"); vm.GetStatus().GetPhase() != logv1.Phase_PHASE_RUNNING {
		t.Errorf("a VM stays when a label is removed: %v", vm.GetStatus())
	}
	c.Fails(failure.ExitConflict, []string{"was started with --label rack=a"}, "node", "label", "n2", "rack-")
	c.Fails(failure.ExitUsage, []string{"want KEY=VALUE"}, "node", "label", "n2", "rack")
	c.Fails(failure.ExitNotFound, nil, "node", "label", "n9", "zone=b")
}
