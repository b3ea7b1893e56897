package fakevmm

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Jailer is the program name that selects the fake jailer. The fake performs the real jailer's steps
// in the same order, so it requires root and really confines its program.
const Jailer = "jailer"

// jailerOptions lists the real jailer's options, and whether Blixard may use each. Options that detach Firecracker
// from its shim or cgroup are forbidden. Each allowed option is given once, with one value.
var jailerOptions = map[string]bool{
	"id":              true,
	"exec-file":       true,
	"uid":             true,
	"gid":             true,
	"chroot-base-dir": true,
	"netns":           false,
	"daemonize":       false,
	"new-pid-ns":      false,
	"cgroup":          false,
	"cgroup-version":  false,
	"parent-cgroup":   false,
	"resource-limit":  false,
	"version":         false,
}

// jail is what the jailer's command line requests.
type jail struct {
	id       string
	program  string
	baseDir  string
	uid, gid int
	args     []string // for the program
}

// runJailer is the jailer's main function, and does not return.
func (f *fake) runJailer(args []string) {
	runtime.LockOSThread() // the thread that changes its mounts and user must call exec

	err := f.parseJail(args).exec()
	fmt.Fprintf(os.Stderr, "Failed to %v\n", err)
	os.Exit(1)
}

// parseJail parses the jailer's command line. A jail for root is a violation.
func (f *fake) parseJail(args []string) jail {
	var programArgs []string
	if i := slices.Index(args, "--"); i >= 0 {
		programArgs = args[i+1:]
		args = args[:i]
	}
	given := f.parseJailerOptions(args)

	for _, name := range []string{"id", "exec-file", "uid", "gid"} {
		if given[name] == "" {
			f.failViolation("the jailer must have --%s", name)
		}
	}
	if !identifier.MatchString(given["id"]) {
		f.failViolation("--id %s", given["id"])
	}

	uid, uidErr := strconv.ParseUint(given["uid"], 10, 32)
	gid, gidErr := strconv.ParseUint(given["gid"], 10, 32)
	isInvalid := uidErr != nil || gidErr != nil
	isRoot := uid == 0 || gid == 0
	if isInvalid || isRoot {
		f.failViolation("a jail for --uid %s and --gid %s", given["uid"], given["gid"])
	}

	return jail{
		id:      given["id"],
		program: given["exec-file"],
		baseDir: cmp.Or(given["chroot-base-dir"], "/srv/jailer"),
		uid:     int(uid),
		gid:     int(gid),
		args:    programArgs,
	}
}

// parseJailerOptions parses pairs of an option and its value.
func (f *fake) parseJailerOptions(args []string) map[string]string {
	given := map[string]string{}
	for pair := range slices.Chunk(args, 2) {
		name, isOption := strings.CutPrefix(pair[0], "--")
		isAllowed, isKnown := jailerOptions[name]
		_, isRepeated := given[name]

		switch {
		case !isOption || !isKnown:
			f.failViolation("the jailer knows no %q", pair[0])
		case !isAllowed:
			f.failViolation("--%s is not a jailer option that Blixard uses", name)
		case isRepeated:
			f.failViolation("--%s is given twice", name)
		case len(pair) < 2 || strings.HasPrefix(pair[1], "--"):
			f.failViolation("--%s has no value", name)
		}
		given[name] = pair[1]
	}
	return given
}

// exec builds the jail, and executes the program in it. The method returns only after a failure.
func (j jail) exec() error {
	const afterStderr = 3
	if err := unix.CloseRange(afterStderr, math.MaxUint, unix.CLOSE_RANGE_CLOEXEC); err != nil {
		return fmt.Errorf("call close range syscall: %w", err)
	}

	root, name, err := j.createRoot()
	if err != nil {
		return err
	}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 2048, Max: 2048}); err != nil {
		return fmt.Errorf("set limit for resource: %w", err)
	}
	if err := pivotRoot(root); err != nil {
		return err
	}

	if err := j.createDevices(); err != nil {
		return err
	}
	pidFile, err := os.OpenFile("/"+name+".pid", os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o666)
	if err != nil {
		return fmt.Errorf("open file /%s.pid: %w", name, err)
	}
	fmt.Fprint(pidFile, os.Getpid())

	if err := j.switchUser(); err != nil {
		return fmt.Errorf("exec into Firecracker: %w", err)
	}
	argv := []string{"/" + name, "--id", j.id, "--start-time-us", "1", "--start-time-cpu-us", "2", "--parent-cpu-time-us", "3"}
	err = unix.Exec(argv[0], append(argv, j.args...), nil)
	return fmt.Errorf("exec into Firecracker: %w", err)
}

// createRoot creates the jail's root directory with a copy of the program, and returns it and the name of the copy.
func (j jail) createRoot() (root, name string, err error) {
	program, err := filepath.EvalSymlinks(j.program)
	if err != nil {
		return "", "", fmt.Errorf("canonicalize path %s: %w", j.program, err)
	}
	base, err := filepath.EvalSymlinks(j.baseDir)
	if err != nil {
		return "", "", fmt.Errorf("canonicalize path %s: %w", j.baseDir, err)
	}

	name = filepath.Base(program)
	root = filepath.Join(base, name, j.id, "root")
	if err := os.MkdirAll(root, 0o777); err != nil {
		return "", "", fmt.Errorf("create directory %s: %w", root, err)
	}
	return root, name, copyProgram(program, filepath.Join(root, name), j.uid, j.gid)
}

// jailDevices are the character devices in a jail.
var jailDevices = []struct {
	path         string
	major, minor uint32
}{
	{"/dev/net/tun", 10, 200},
	{"/dev/kvm", 10, 232},
	{"/dev/urandom", 1, 9},
}

// createDevices creates the directories and devices of the jail, which is already the root directory.
func (j jail) createDevices() error {
	for _, dir := range []string{"/", "/dev", "/dev/net", "/run"} {
		if err := j.createDir(dir); err != nil {
			return fmt.Errorf("create directory %s: %w", dir, err)
		}
	}

	for _, device := range jailDevices {
		if err := j.createDevice(device.path, unix.Mkdev(device.major, device.minor)); err != nil {
			return fmt.Errorf("create %s via mknod inside the jail: %w", device.path, err)
		}
	}
	return nil
}

func (j jail) createDir(dir string) error {
	if err := os.MkdirAll(dir, 0o777); err != nil {
		return err
	}
	if err := os.Chmod(dir, 0o700); err != nil {
		return err
	}
	return os.Chown(dir, j.uid, j.gid)
}

func (j jail) createDevice(path string, number uint64) error {
	if err := unix.Mknod(path, unix.S_IFCHR|0o600, int(number)); err != nil {
		return err
	}
	return os.Chown(path, j.uid, j.gid)
}

func (j jail) switchUser() error {
	if err := unix.Setgroups(nil); err != nil {
		return err
	}
	if err := unix.Setresgid(j.gid, j.gid, j.gid); err != nil {
		return err
	}
	return unix.Setresuid(j.uid, j.uid, j.uid)
}

func copyProgram(from, to string, uid, gid int) error {
	in, err := os.Open(from)
	if err != nil {
		return fmt.Errorf("open %s: %w", from, err)
	}
	defer in.Close()

	out, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|unix.O_NOFOLLOW, 0o755)
	if err != nil {
		return fmt.Errorf("open %s: %w", to, err)
	}
	defer out.Close() // after a failure

	var stat unix.Stat_t
	if err := unix.Fstat(int(out.Fd()), &stat); err != nil || stat.Nlink > 1 {
		return fmt.Errorf("copy to %s: it is a hard link", to)
	}
	if err := out.Chown(uid, gid); err != nil {
		return fmt.Errorf("change owner for %s: %w", to, err)
	}

	if _, err := io.Copy(out, in); err != nil {
		return fmt.Errorf("copy %s to %s: %w", from, to, err)
	}
	if err := out.Close(); err != nil {
		return fmt.Errorf("copy %s to %s: %w", from, to, err)
	}
	return nil
}

// pivotRoot makes a directory the root of this thread.
func pivotRoot(root string) error {
	steps := []struct {
		name string
		do   func() error
	}{
		{"unshare into new mount namespace", func() error { return unix.Unshare(unix.CLONE_NEWNS) }},
		{"change the propagation type to slave", func() error { return unix.Mount("", "/", "", unix.MS_SLAVE|unix.MS_REC, "") }},
		{"bind mount the jail root directory", func() error { return unix.Mount(root, root, "", unix.MS_BIND|unix.MS_REC, "") }},
		{"set current directory", func() error { return unix.Chdir(root) }},
		{"create the jail root directory before pivoting root", func() error { return unix.Mkdir("old_root", 0o600) }},
		{"pivot root", func() error { return unix.PivotRoot(".", "old_root") }},
		{"chdir into chroot directory", func() error { return unix.Chdir("/") }},
		{"unmount the old jail root", func() error { return unix.Unmount("old_root", unix.MNT_DETACH) }},
		{"remove old jail root directory", func() error { return unix.Rmdir("old_root") }},
	}

	for _, step := range steps {
		if err := step.do(); err != nil {
			return fmt.Errorf("%s: %w", step.name, err)
		}
	}
	return nil
}

// jailEntries are all that the root directory of a jail may contain.
var jailEntries = []string{
	"config.json", "dev", "drives", "firecracker", "firecracker.pid", "initrd", "kernel", "run", "saved", "snapshot", "vmm.log",
}

// checkJail verifies the arguments, user, environment and root directory of a jailed Firecracker.
// Without a jail it does nothing.
func (f *fake) checkJail(given options) {
	isJailed := given.has("start-time-us") // only the jailer passes this option
	if !isJailed {
		return
	}
	for _, name := range []string{"start-time-us", "start-time-cpu-us", "parent-cpu-time-us"} {
		if _, err := strconv.ParseUint(f.singleValue(given, name), 10, 64); err != nil {
			f.failViolation("--%s: %v", name, err)
		}
	}

	groups, err := os.Getgroups()
	isPrivileged := os.Getuid() == 0 || os.Getgid() == 0 || len(groups) > 0
	if err != nil || isPrivileged {
		f.failViolation("in its jail it is %d, of %d and %v", os.Getuid(), os.Getgid(), groups)
	}

	dir, _ := os.Getwd() // empty after an error
	if dir != "/" || len(os.Environ()) > 0 {
		f.failViolation("in its jail it is in %s, with %v", dir, os.Environ())
	}

	entries, err := os.ReadDir("/")
	if err != nil {
		f.failViolation("the jail's root: %v", err)
	}
	for _, entry := range entries {
		if !slices.Contains(jailEntries, entry.Name()) {
			f.failViolation("the jail's root has %s", entry.Name())
		}
	}
}
