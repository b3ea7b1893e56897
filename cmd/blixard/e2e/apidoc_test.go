package e2e

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

// The commands in docs/spec/api.md work as they are written.
func TestCommandsInAPIDocument(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"bash", "curl", "jq"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("%s is not installed, which scripts/test --all does", program)
		}
	}
	text, err := os.ReadFile("../../../docs/spec/api.md")
	if err != nil {
		t.Fatal(err)
	}
	c := startCluster(t, 1)
	// An answer with an error ends the script. A watch ends after its first line.
	script := `set -eo pipefail
curl() {
	if [ "$1" = -sN ]; then
		(set +o pipefail; command curl "$@" | head -n 1 | grep revision)
		return
	fi
	command curl --fail-with-body "$@"
}
`
	commands := 0
	for _, block := range regexp.MustCompile("(?s)```console\n(.*?)```").FindAllStringSubmatch(string(text), -1) {
		if strings.Contains(block[1], "/src/blixard") { // scripts/test-install-clients installs from a clone
			continue
		}
		for _, command := range strings.Split("\n"+block[1], "\n$ ")[1:] {
			script += strings.ReplaceAll(command, "127.0.0.1:7946", c.Node(1).Address) + "\n"
			commands++
		}
	}
	if commands < 8 {
		t.Fatalf("there are %d commands", commands)
	}
	shell := exec.CommandContext(testContext(t), "bash", "-x")
	shell.Dir = t.TempDir()
	shell.Env = append(os.Environ(), "PATH="+bin+":"+os.Getenv("PATH"), "BLIXARD_SERVER="+c.Node(1).Socket())
	if r := runAndCapture(t, shell, script); r.code != 0 {
		t.Error(r)
	}
}
