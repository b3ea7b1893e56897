package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	landlocksys "github.com/landlock-lsm/go-landlock/landlock/syscall"

	"github.com/blixard/blixard/vmm/guest/tsc"
	"github.com/blixard/blixard/vmm/testtier"
)

// nixCluster is a cluster in which each host, and the client, has a Nix store of its own.
//
// A store path contains the name of its store directory, so that name must be the same everywhere. Each machine has a
// directory, which its processes mount at one common path in a mount namespace:
//
//	WORLD/machine     the mount point, which is empty for the test itself
//	WORLD/n1/nix      the store and the database of n1
//	WORLD/n1/own      files that only n1 has
//	WORLD/client/nix  the store of the commands
//
// A restarted daemon gets a new namespace with the same directory, as it does under systemd.
type nixCluster struct {
	*Cluster
	client *nixMachine
	// ownDir is the name under which each machine has a directory of its own.
	ownDir string

	nixPrograms string // the directory of the real Nix
	world       string
	// nixDir is the name under which each machine has its store: /nix for nixpkgs, and otherwise a path in the world.
	nixDir       string
	substituters string
}

// nixMachine is the Nix of a host or of the client.
type nixMachine struct {
	cluster *nixCluster
	t       testing.TB
	dir     string
}

// newNixCluster returns the stores for a cluster that has not started yet.
func newNixCluster(t *testing.T) *nixCluster {
	t.Helper()
	return newNixClusterIn(t, t.TempDir())
}

// newNixClusterIn is newNixCluster with the directory of the world, which may have the stores of an earlier cluster.
func newNixClusterIn(t *testing.T, world string) *nixCluster {
	t.Helper()
	c := &nixCluster{nixPrograms: filepath.Dir(testtier.Nix(t)), world: world}
	c.nixDir = c.onMachine("nix")
	c.ownDir = c.onMachine("own")
	t.Cleanup(func() { makeWritable(c.world) })

	// The scripts log each call.
	for _, name := range []string{"nix", "nix-store", "nix-instantiate"} {
		const script = "#!/bin/sh\n[ \"$*\" = --version ] || printf '%%s\\n' \"%s $*\" >>'%s'\nexec '%s' \"$@\"\n"
		putFile(t, filepath.Join(c.world, "bin", name), fmt.Sprintf(script, name, c.onMachine("calls"), filepath.Join(c.nixPrograms, name)))
	}
	orPanic(0, errors.Join(os.Chmod(filepath.Join(c.world, "bin"), 0o755), os.MkdirAll(c.onMachine(), 0o755)))

	c.client = c.machineNamed(t, "client")
	if out, err := c.client.command("true").CombinedOutput(); err != nil {
		t.Skipf("a store for each host needs mount namespaces, and so root or user namespaces: %v: %s", err, out)
	}
	return c
}

// onMachine returns the path of a file in the directory of a machine, as its own processes see it.
func (c *nixCluster) onMachine(name ...string) string {
	return filepath.Join(c.world, "machine", filepath.Join(name...))
}

func (c *nixCluster) machineNamed(t testing.TB, name string) *nixMachine {
	m := &nixMachine{cluster: c, t: t, dir: filepath.Join(c.world, name)}
	for _, dir := range []string{"nix/store", "own", "home", "tmp"} {
		orPanic(0, os.MkdirAll(filepath.Join(m.dir, dir), 0o755))
	}
	return m
}

// machine returns the Nix of a node. A node of a later cluster with the same name has the same store.
func (c *nixCluster) machine(n *Node) *nixMachine { return c.machineNamed(n.t, n.Name) }

// addNix gives a node its store, from its next start.
func (c *nixCluster) addNix(n *Node) {
	n.innerWrapper = c.machine(n).wrapper()
	n.Env = append(n.Env, c.nixEnv()...)
	n.Env = append(n.Env, allowWrappedNix(c.nixPrograms), "BLIXARD_CACHE="+testtier.CacheDir()) // which the HOME for Nix would hide
}

// attach makes a cluster the subject of c, and gives its commands the client's store.
func (c *nixCluster) attach(cluster *Cluster) {
	c.Cluster = cluster
	c.wrapper = append(c.wrapper, c.client.wrapper()...)
	c.env = append(c.env, c.nixEnv()...)
}

func (c *nixCluster) nixEnv() []string {
	home := c.onMachine("home")
	return []string{
		"BLIXARD_NIX=" + filepath.Join(c.world, "bin", "nix"),
		"HOME=" + home, "TMPDIR=" + c.onMachine("tmp"),
		"XDG_CACHE_HOME=" + home + "/cache", "XDG_CONFIG_HOME=" + home + "/config", "XDG_DATA_HOME=" + home + "/data", "XDG_STATE_HOME=" + home + "/state",
		"NIX_CONF_DIR=" + c.onMachine("conf"), "NIX_USER_CONF_FILES=", "NIX_REMOTE=local",
		"NIX_STORE_DIR=" + c.nixDir + "/store", "NIX_STATE_DIR=" + c.nixDir + "/var/nix", "NIX_LOG_DIR=" + c.nixDir + "/var/log/nix",
		"NIX_CONFIG=build-hook =\nsandbox = false\nexperimental-features = nix-command flakes\nflake-registry =\nbuild-users-group =\n" +
			"substituters = " + c.substituters + "\n",
	}
}

// allowWrappedNix returns the variable with which the wrapper of a test can run the Nix in a directory.
func allowWrappedNix(bin string) string {
	if version, err := landlocksys.LandlockGetABIVersion(); err != nil || version < 2 {
		return "BLIXARD_ALLOW_INPUTS=any"
	}
	return "BLIXARD_ALLOW_INPUTS=" + filepath.Dir(bin)
}

// wrapper returns a command that execs its arguments on the machine.
func (m *nixMachine) wrapper() []string {
	const mount = `mount --bind "$0" "$1"; [ "$2" = "$1/nix" ] || mount --bind "$0/nix" "$2"; shift 2; exec "$@"`
	inNamespace := []string{"--mount", "--propagation", "slave", "/bin/sh", "-ec", mount, m.dir, m.cluster.onMachine(), m.cluster.nixDir}
	if os.Geteuid() == 0 {
		return append([]string{"unshare"}, inNamespace...)
	}

	// Only root may mount. The second user namespace restores the user, so that programs don't behave as for root.
	asUser := []string{"unshare", fmt.Sprint("--map-user=", os.Geteuid()), fmt.Sprint("--map-group=", os.Getegid())}
	return slices.Concat([]string{"unshare", "--map-root-user"}, inNamespace, asUser)
}

// command returns a command that runs on the machine, with the real Nix in its PATH.
func (m *nixMachine) command(args ...string) *exec.Cmd {
	args = append(m.wrapper(), args...)
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = slices.Concat(os.Environ(), m.cluster.nixEnv(), []string{"PATH=" + m.cluster.nixPrograms + ":" + os.Getenv("PATH")})
	return cmd
}

// run returns the output of a command that must succeed on the machine.
func (m *nixMachine) run(args ...string) string {
	m.t.Helper()
	var stderr bytes.Buffer
	cmd := m.command(args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		m.t.Fatalf("%q on %s: %v\n%s", args, filepath.Base(m.dir), err, tailOf(stderr.String(), 4000))
	}
	return strings.TrimSpace(string(out))
}

// makeWritable allows the removal of the stores in a directory.
func makeWritable(dir string) {
	_ = filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error { // the removal reports what is left
		if err == nil && entry.IsDir() {
			_ = os.Chmod(path, 0o755)
		}
		return nil
	})
}

// writeFlake writes the flake of a runner to a new repository, and returns its reference. The lines in
// more are added to its file "here".
func (c *nixCluster) writeFlake(version string, more ...string) string {
	c.t.Helper()
	dir := c.copyRunnerFlake(version, more)
	c.commit(dir)
	return dir + "#runner"
}

// projectFlake returns a repository with testdata/runner-flake and more outputs. The lines are those of its file "here".
func (c *nixCluster) projectFlake(outputs string, lines ...string) string {
	c.t.Helper()
	dir := c.copyRunnerFlake("one", lines)
	orPanic(0, os.WriteFile(filepath.Join(dir, "project.nix"), []byte("guest: {\n"+outputs+"\n}\n"), 0o644))
	c.commit(dir)
	return dir
}

func (c *nixCluster) copyRunnerFlake(version string, more []string) (dir string) {
	dir = filepath.Join(c.t.TempDir(), "flake")
	orPanic(0, os.CopyFS(dir, os.DirFS("../../../testdata/runner-flake")))
	lines := append([]string{"version=" + version}, more...)
	orPanic(0, os.WriteFile(filepath.Join(dir, "here"), []byte(strings.Join(lines, "\n")+"\n"), 0o644))
	return dir
}

// commit commits all files of a directory, which becomes a Git repository if necessary. All of them have the same first
// commit, so they count as checkouts of one flake.
func (c *nixCluster) commit(dir string) {
	c.t.Helper()
	const script = `cd "$0"; git init -q -b main
		commit() { git -c user.name=test -c user.email=test@example.com commit -q --allow-empty -m change; }
		git rev-parse -q --verify HEAD >/dev/null || (export GIT_AUTHOR_DATE='@1 +0000' GIT_COMMITTER_DATE='@1 +0000'; commit)
		git add -A; commit`
	c.client.run("sh", "-ec", script, dir)
}

// bootingLines returns the lines for a flake whose runner boots the test guest.
func bootingLines(t *testing.T) []string {
	kernel, initrd := guestFiles(t)
	args := "nokaslr mitigations=off cryptomgr.notests" + timerArgs()
	return []string{"kernel=" + kernel, "initrd=" + initrd, "client=" + os.Args[0], "append='" + args + "'"}
}

// timerArgs returns the kernel arguments, each after a space, that save an emulated guest the calibration of its clock.
func timerArgs() string {
	khz, err := tsc.KHz()
	if err != nil {
		return ""
	}
	return fmt.Sprintf(" tsc_early_khz=%d tsc=reliable", khz)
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
