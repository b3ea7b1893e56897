package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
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
		c.Eventually(time.Minute, line, func() error { // a slow server gives no names
			cmd := exec.Command(bash, "--norc", "-c", script, "bash", line)
			cmd.Env = append(os.Environ(), "PATH="+bin+string(filepath.ListSeparator)+os.Getenv("PATH"), "BLIXARD_SERVER="+c.serverList(), "BLIXARD_TOKEN="+c.tls.Bearer())
			out, err := cmd.CombinedOutput()
			got := strings.Fields(string(out))
			slices.Sort(got)
			if err != nil || !slices.Equal(got, want) {
				return fmt.Errorf("completed to %q, want %q (%v)", got, want, err)
			}
			return nil
		})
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
