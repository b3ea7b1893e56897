package e2e

import (
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	landlocksys "github.com/landlock-lsm/go-landlock/landlock/syscall"

	"github.com/blixard/blixard/vmm/guest/tsc"
	"github.com/blixard/blixard/vmm/testtier"
)

// nixCluster is a cluster whose hosts share a store.
type nixCluster struct {
	*Cluster
	real  string // directory of the real Nix programs
	world string // directory of the store, state and call logs
}

// newNixCluster returns a store without a cluster, and the options for its nodes.
func newNixCluster(t *testing.T) (*nixCluster, func(*options)) {
	t.Helper()
	c := &nixCluster{real: filepath.Dir(testtier.Nix(t)), world: t.TempDir()}
	t.Cleanup(func() { // a store is read-only, which would prevent its removal
		filepath.WalkDir(c.world, func(path string, d fs.DirEntry, err error) error {
			if err == nil && d.IsDir() {
				os.Chmod(path, 0o755)
			}
			return nil
		})
	})
	return c, func(o *options) {
		o.flags = func(i int) []string { return []string{"--nix", c.wrapNix(t, i)} }
		o.change = func(_ int, n *Node) { n.Env = append(n.Env, c.nixEnv()...) }
	}
}

// wrapNix writes wrappers that log the Nix calls of node i, and returns the path of the one for nix.
func (c *nixCluster) wrapNix(t *testing.T, i int) string {
	bin := filepath.Join(c.world, fmt.Sprint("bin", i))
	if err := os.MkdirAll(bin, 0o755); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"nix", "nix-store", "nix-instantiate"} {
		script := fmt.Sprintf("#!/bin/sh\n[ \"$*\" = --version ] || echo \"%s $*\" >>'%s/calls%d'\nexec '%s/%s' \"$@\"\n", name, c.world, i, c.real, name)
		if err := os.WriteFile(filepath.Join(bin, name), []byte(script), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	return filepath.Join(bin, "nix")
}

func (c *nixCluster) nixEnv() []string {
	at := func(name string) string { return filepath.Join(c.world, name) }
	return []string{
		allowWrappedNix(c.real), "HOME=" + at("home"), "NIX_CONF_DIR=" + at("conf"), "NIX_USER_CONF_FILES=",
		"NIX_STORE_DIR=" + at("store"), "NIX_STATE_DIR=" + at("state"), "NIX_LOG_DIR=" + at("log"), "TMPDIR=" + c.world,
		"NIX_CONFIG=build-hook =\nsandbox = false\nexperimental-features = nix-command flakes\nsubstituters =\nflake-registry =\nbuild-users-group =\n",
	}
}

// allowWrappedNix returns the variable with which the wrapper of a test can run the Nix in a directory.
func allowWrappedNix(bin string) string {
	if version, err := landlocksys.LandlockGetABIVersion(); err != nil || version < 2 {
		return "BLIXARD_ALLOW_INPUTS=any"
	}
	return "BLIXARD_ALLOW_INPUTS=" + filepath.Dir(bin)
}

// writeFlake writes the flake of a VM to a new directory, and returns its reference. The lines in
// more are added to its file "here".
func (c *nixCluster) writeFlake(version string, more ...string) string {
	c.t.Helper()
	dir := filepath.Join(c.t.TempDir(), "flake")
	if err := os.CopyFS(dir, os.DirFS("../../../testdata/runner-flake")); err != nil {
		c.t.Fatal(err)
	}
	lines := append([]string{"version=" + version}, more...)
	if err := os.WriteFile(filepath.Join(dir, "here"), []byte(strings.Join(lines, "\n")+"\n"), 0o644); err != nil {
		c.t.Fatal(err)
	}
	return dir + "#packed"
}

// projectFlake returns a directory with testdata/runner-flake and more outputs. The lines are those of its file "here".
func (c *nixCluster) projectFlake(outputs string, lines ...string) string {
	c.t.Helper()
	dir := strings.TrimSuffix(c.writeFlake("one", lines...), "#packed")
	if err := os.WriteFile(filepath.Join(dir, "project.nix"), []byte("guest: {\n"+outputs+"\n}\n"), 0o644); err != nil {
		c.t.Fatal(err)
	}
	return dir
}

// bootingLines returns the lines for a flake whose runner boots the test guest.
func bootingLines(t *testing.T) []string {
	kernel, initrd := guestFiles(t)
	args := "nokaslr mitigations=off cryptomgr.notests"
	if khz, err := tsc.KHz(); err == nil {
		args += fmt.Sprintf(" tsc_early_khz=%d tsc=reliable", khz)
	}
	return []string{"kernel=" + kernel, "initrd=" + initrd, "client=" + os.Args[0], "append='" + args + "'"}
}

const socatEnv = "BLIXARD_TEST_SOCAT"

// runSocat connects standard input and output to a socket, and exits when that closes.
func runSocat(socket string) {
	conn, err := net.Dial("unix", socket)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	go io.Copy(conn, os.Stdin)
	io.Copy(os.Stdout, conn)
	os.Exit(0)
}
