package nix

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// maxScript is far larger than any real microvm-run.
const maxScript = 4 << 20

// hypervisorCommand matches the last command of a runner, and captures the name of its program without QEMU's architecture.
var hypervisorCommand = regexp.MustCompile(`(?m)^[ \t]*exec +(?:-a +\S+ +)?'?/[^ ']*/bin/([a-z-]+?)(?:-system-\w+)?[ ']`)

// Hypervisor returns the name in microvm.nix of a runner's hypervisor. Runners state it only since March 2026, so
// for earlier ones it comes from the script.
func Hypervisor(runner string) (string, error) {
	name, err := Fact(runner, "hypervisor")
	if !errors.Is(err, fs.ErrNotExist) {
		return name, err
	}

	script := Script(runner)
	command := findLastCommand(script)
	if command == nil {
		return "", err
	}
	return script[command[2]:command[3]], nil
}

// findLastCommand returns the match of hypervisorCommand that starts the hypervisor, or nil.
func findLastCommand(script string) []int {
	commands := hypervisorCommand.FindAllStringSubmatchIndex(script, -1)
	if len(commands) == 0 {
		return nil
	}
	return commands[len(commands)-1]
}

// CutArguments returns a script up to the end of the hypervisor's program, and whether the script has such a command.
func CutArguments(script string) (string, bool) {
	command := findLastCommand(script)
	if command == nil {
		return "", false
	}
	return strings.TrimSuffix(script[:command[1]], " "), true // the match ends with a space or the closing quote
}

// shellWord matches a word as Nix's escapeShellArg writes it, and quotedPart the parts of such a word that need unquoting.
var (
	shellWord  = regexp.MustCompile(`(?:'[^']*'|\\.|[^\s'\\])+`)
	quotedPart = regexp.MustCompile(`'([^']*)'|\\(.)`)
)

// Arguments returns the arguments of the hypervisor in a script, without those that the shell takes from variables.
func Arguments(script string) (args []string) {
	program, found := CutArguments(script)
	if !found {
		return nil
	}

	for _, word := range shellWord.FindAllString(script[len(program):], -1) {
		if isVariable := strings.HasPrefix(strings.TrimPrefix(word, `"`), "$"); !isVariable {
			args = append(args, quotedPart.ReplaceAllString(word, "$1$2"))
		}
	}
	return args
}

// checkScripts returns an error for a runner that leaves its interfaces or shares to the host module of
// microvm.nix, as all did until December 2024. The module core/old-scripts.nix completes such a runner, but
// can't change a package.
func checkScripts(runner string) error {
	exists := func(name ...string) bool {
		_, err := os.Stat(filepath.Join(runner, filepath.Join(name...)))
		return err == nil
	}
	statesHypervisor := exists("share", "microvm", "hypervisor")
	if statesHypervisor {
		return nil // a later version, whose flake may have removed a script on purpose
	}

	for _, need := range []struct{ fact, script string }{
		{"tap-interfaces", "tap-up"}, {"macvtap-interfaces", "macvtap-up"}, {"virtiofs", "virtiofsd-run"},
	} {
		if exists("share", "microvm", need.fact) && !exists("bin", need.script) {
			return fmt.Errorf("%w for this host: it has no bin/%s, because its microvm.nix is from before December 2024: "+
				"run 'nix flake update microvm', or use the VM's NixOS configuration instead of its runner", ErrShape, need.script)
		}
	}
	return nil
}

// scriptContains reports whether a runner's microvm-run contains a string.
func scriptContains(runner, word string) bool { return strings.Contains(Script(runner), word) }

// Script returns the text of a runner's microvm-run, or "" if it can't be read. A check that protects data uses readScript.
func Script(runner string) string {
	script, _ := readScript(runner) // such a check reports the error
	return string(script)
}

// readScript returns the script that starts the hypervisor, or nil.
func readScript(runner string) ([]byte, error) {
	return readSmallFile(filepath.Join(runner, "bin", "microvm-run"), 0)
}

// readSmallFile returns at most maxScript bytes of a regular file. The result is nil without an error if there is no such file.
func readSmallFile(path string, flags int) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK|flags, 0) // a FIFO must not block the open
	if hostfs.IsUnknown(err) {
		return nil, err
	}
	if err != nil {
		return nil, nil
	}
	defer f.Close()

	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		return nil, err
	}
	return io.ReadAll(io.LimitReader(f, maxScript))
}
