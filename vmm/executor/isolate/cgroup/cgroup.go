// Package cgroup limits the resources of VMs with cgroup v2.
//
// # The model
//
//	BASE/                     which Blixard may divide: see Open
//	    blixard.<daemon>/     of one daemon identity
//	        lock/             empty; the daemon holds its flock while it runs
//	        shims/            the shims, which survive a kill of the daemon's own cgroup
//	        background/       the daemon's programs that yield to the VMs, such as restic
//	        vms/              all VMs, which together compete with the shims, and have a memory.max
//	            <VM>/         its bounds: memory.max, memory.min, cpu.max, cpu.weight, pids.max
//	                <attempt>/    made by the shim, fresh for every start, and removed by it
//
// A cgroup with processes can't enable controllers for its children. The kernel also kills new
// processes in a cgroup that was killed before. So the limits are on the VM's cgroup, and each
// start gets a new cgroup below it. cgroup.kill ends all processes there at once.
//
// If BASE is the cgroup in which a service manager starts the daemon, it gets no controllers. With controllers enabled
// there, the next start would fail.
//
// The daemon gets CPU time before its tree, and the shims before the VMs: see daemonWeight.
//
// A missing controller only turns its limit off: see Tree.Bounds and Tree.Missing. Without any
// controller, the cgroups still contain all processes of a VM, and the shim can freeze them.
package cgroup

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/procfile"
)

// Tree is the cgroups of one daemon.
type Tree struct {
	base    string
	own     string // the child of base that belongs to this daemon
	created bool   // the base was created in the root cgroup
	lockFD  int    // the lock, which keeps other daemons from removing the tree
	// Bounds lists the available controllers, of cpu, memory and pids.
	Bounds []string
	// Missing explains why controllers are missing; nil: all are available.
	Missing error
}

// Limits are the resources that one VM may use. A limit of 0 means unlimited.
type Limits struct {
	MemoryBytes uint64
	// ReservedBytes is the memory that the growth of other VMs does not take away; 0: none.
	ReservedBytes uint64
	// CPUs is the maximum, in hundredths of a CPU.
	CPUs uint64
	// Weight is the share under contention, from 1 to 10000. Other cgroups have 100.
	Weight    uint64
	Processes uint64
}

// Controllers lists the kernel's names of the controllers that limit VMs.
var Controllers = []string{"cpu", "memory", "pids"}

// system reads the mounts and the cgroup of this process from a proc file system.
type system struct {
	proc   string
	isRoot bool // the user of this process
}

// Open creates the tree of the daemon with an identity, below the named directory. Without one, the
// base is the parent of the daemon's cgroup, if systemd has delegated it (Delegate=yes with
// DelegateSubgroup=). The slice of blixard.service is a base too, and so is the daemon's own cgroup if that is
// delegated. Otherwise root creates a base in the root cgroup.
func Open(named, identity string) (*Tree, error) {
	return system{proc: "/proc", isRoot: os.Geteuid() == 0}.openTree(named, identity)
}

func (s system) openTree(named, identity string) (*Tree, error) {
	if err := s.remountIfHidden(); err != nil {
		return nil, fmt.Errorf("mount the cgroup2 file system: %w", err)
	}

	base := named
	if base == "" {
		var err error
		base, err = s.findBase()
		if err != nil {
			return nil, err
		}
	}

	// The check comes first, so that a wrong path changes nothing in another file system.
	if err := checkInCgroupFS(base); err != nil {
		return nil, err
	}
	if err := mkdir(base); err != nil {
		return nil, fmt.Errorf("create the cgroup %s: %w", base, err)
	}

	above := s.rootAbove(base)
	t := &Tree{
		base:    base,
		own:     filepath.Join(base, Name(identity)),
		created: named == "" && filepath.Base(base) == ownBase,
		lockFD:  -1,
	}
	if err := t.createLocked(); err != nil {
		return nil, fmt.Errorf("create the cgroup of the shims: %w", err)
	}
	if err := checkEnterable(t.Shims()); err != nil {
		t.Close()
		return nil, fmt.Errorf("start a process in the cgroup %s: %w", t.Shims(), err)
	}

	if s.isOwnCgroup(base) {
		t.Missing = fmt.Errorf("%s can't enable controllers, because it contains the daemon", base)
		return t, nil
	}

	missingByCause := map[string][]string{}
	for _, controller := range Controllers {
		if err := s.enableInTree(t, above, controller); err != nil {
			cause := err.Error()
			missingByCause[cause] = append(missingByCause[cause], controller)
			continue
		}
		t.Bounds = append(t.Bounds, controller)
	}
	t.Missing = explainMissing(missingByCause)
	return t, nil
}

// checkEnterable returns an error unless this process can start a child in a cgroup. That needs Linux 5.7, and the
// right to write to the common ancestor.
func checkEnterable(dir string) error {
	fd, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	cmd := exec.Command("/proc/self/nothing")
	cmd.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: fd}
	err = cmd.Run()

	// ErrNotExist comes from the exec, so the clone before it has succeeded. A shortage says nothing about the cgroup.
	isShortage := errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.ENOMEM)
	if errors.Is(err, os.ErrNotExist) || isShortage {
		return nil
	}
	return errors.Unwrap(err)
}

// CheckFreezer returns an error unless the shims can freeze the cgroups of their VMs.
func (t *Tree) CheckFreezer() error {
	return unix.Access(filepath.Join(t.vms(), "cgroup.freeze"), unix.W_OK)
}

// isOwnCgroup reports whether this process is in the cgroup dir itself.
func (s system) isOwnCgroup(dir string) bool {
	mount, own, err := s.findOwnCgroup()
	return err == nil && own != "/" && filepath.Join(mount, own) == dir
}

// enableInTree makes a controller available to the shims and the VMs. above is the result of rootAbove.
func (s system) enableInTree(t *Tree, above, controller string) error {
	// A cgroup has a controller only if every level above it enables the controller.
	for _, dir := range []string{above, t.base, t.own, t.vms()} {
		if err := enableController(dir, controller); err != nil {
			return err
		}
	}

	available := readFields(filepath.Join(t.Shims(), "cgroup.controllers"))
	if !slices.Contains(available, controller) {
		return errors.New("the kernel does not enable it in the cgroup of the shims")
	}

	if controller == "cpu" {
		return s.preferDaemon(t)
	}
	return nil
}

// explainMissing returns one error for all missing controllers, or nil if there are none.
func explainMissing(controllersByCause map[string][]string) error {
	if len(controllersByCause) == 0 {
		return nil
	}

	var reasons []string
	for cause, controllers := range controllersByCause {
		reasons = append(reasons, strings.Join(controllers, ", ")+": "+cause)
	}
	slices.Sort(reasons)
	return errors.New(strings.Join(reasons, "; "))
}

// The CPU weights of the cgroups that compete with VMs.
const (
	// daemonWeight competes with the 100 of the whole tree, and is also in blixard.service. A larger one would let the
	// daemon's Nix builds stop the guests.
	daemonWeight = "400"
	// shimsWeight competes with the 100 of all VMs. The router and the receivers of copies share this cgroup.
	shimsWeight = "10000"
	// backgroundWeight also competes with the 100 of all VMs. It lets a backup finish on a host that is always busy.
	backgroundWeight = "20"
)

// preferDaemon sets the weights of the shims and the background, and of the daemon's cgroup if that is next to the tree.
func (s system) preferDaemon(t *Tree) error {
	if dir := s.ownCgroupBelow(t.base); dir != "" {
		_ = writeControl(dir, "cpu.weight", daemonWeight) // in the slice, the service manager may own the file
	}
	return errors.Join(writeControl(t.Shims(), "cpu.weight", shimsWeight), writeControl(t.Background(), "cpu.weight", backgroundWeight))
}

// ownCgroupBelow returns the directory of this process's cgroup if that is a child of base, and otherwise "".
func (s system) ownCgroupBelow(base string) string {
	mount, own, err := s.findOwnCgroup()
	if err != nil || own == "/" {
		return ""
	}

	dir := filepath.Join(mount, own)
	if filepath.Dir(dir) != base {
		return ""
	}
	return dir
}

const (
	namePrefix = "blixard." // begins the name of each daemon's cgroup
	lockName   = "lock"
	ownBase    = "blixard" // the base that root creates
)

// Name returns the name of a daemon's cgroup.
func Name(identity string) string {
	h := sha256.Sum256([]byte(identity))
	return namePrefix + hex.EncodeToString(h[:])[:12]
}

// mkdir creates a cgroup with its parents. mkdir retries, because another daemon may be removing an
// empty parent.
func mkdir(dir string) (err error) {
	const attempts = 5
	for range attempts {
		err = os.MkdirAll(dir, 0o755)
		if !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return err
}

// createLocked creates the daemon's cgroup, and locks it against SweepOthers.
func (t *Tree) createLocked() error {
	dir := filepath.Join(t.own, lockName)

	// Until the lock is held, the sweep of another daemon can remove the directory, before or after it is opened.
	for {
		if err := mkdir(dir); err != nil {
			return err
		}

		fd, err := lockCgroup(dir, unix.LOCK_SH)
		if errors.Is(err, unix.ENOENT) {
			continue
		}
		if err != nil {
			return err
		}
		if !isSameFile(fd, dir) {
			_ = unix.Close(fd)
			continue
		}

		t.lockFD = fd
		return errors.Join(mkdir(t.Shims()), mkdir(t.Background()), mkdir(t.vms()))
	}
}

// isSameFile reports whether a path still leads to an open file.
func isSameFile(fd int, path string) bool {
	var opened, existing unix.Stat_t
	if err := unix.Fstat(fd, &opened); err != nil {
		return false
	}
	if err := unix.Stat(path, &existing); err != nil {
		return false
	}
	return opened.Ino == existing.Ino
}

// lockCgroup takes the lock of a cgroup, which ends with the process.
func lockCgroup(dir string, how int) (int, error) {
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}

	for {
		err := unix.Flock(fd, how)
		if err == nil {
			return fd, nil
		}
		if !errors.Is(err, unix.EINTR) {
			_ = unix.Close(fd)
			return -1, err
		}
	}
}

// rootAbove returns the root cgroup if the daemon is in it and base is its child, and "" otherwise.
// Other parents belong to the service manager.
func (s system) rootAbove(base string) string {
	root, own, err := s.findOwnCgroup()
	if err != nil {
		return ""
	}
	if own == "/" && filepath.Dir(base) == root {
		return root
	}
	return ""
}

// findOwnCgroup returns the mount point of cgroup2, and the cgroup of this process.
func (s system) findOwnCgroup() (mount, own string, err error) {
	mounts, err := os.ReadFile(filepath.Join(s.proc, "self/mountinfo"))
	if err != nil {
		return "", "", err
	}
	mount, _ = findCgroup2Mount(string(mounts))
	if mount == "" {
		return "", "", errors.New("found no cgroup2 file system")
	}

	cgroups, err := os.ReadFile(filepath.Join(s.proc, "self/cgroup"))
	if err != nil {
		return "", "", err
	}
	for line := range strings.Lines(string(cgroups)) {
		if path, ok := strings.CutPrefix(strings.TrimSpace(line), "0::/"); ok {
			return mount, "/" + path, nil
		}
	}
	return "", "", errors.New("this process is not in a cgroup of version 2")
}

// usualMountPoint is an empty directory of sysfs until something is mounted there.
const usualMountPoint = "/sys/fs/cgroup"

// remountIfHidden mounts cgroup2 where process 1 has it, if a new sysfs hides it from this process. `ip netns exec`
// does that in a mount namespace of its own.
func (s system) remountIfHidden() error {
	var st unix.Statfs_t
	isHidden := unix.Statfs(usualMountPoint, &st) == nil && st.Type == unix.SYSFS_MAGIC
	if !isHidden || !s.isRoot {
		return nil
	}

	mounts, _ := os.ReadFile(filepath.Join(s.proc, "1/mountinfo")) // without the file, no mount is found
	mount, options := findCgroup2Mount(string(mounts))
	if !strings.HasPrefix(mount+"/", usualMountPoint+"/") {
		return nil
	}

	// The path must be the same as outside, because it is in the files of the shims.
	const flags = unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC
	if mount != usualMountPoint {
		if err := unix.Mount("tmpfs", usualMountPoint, "tmpfs", flags, "mode=755"); err != nil {
			return err
		}
		if err := os.MkdirAll(mount, 0o755); err != nil {
			return err
		}
	}

	// Each mount sets options such as nsdelegate for the whole machine, so they must be repeated.
	return unix.Mount("cgroup2", mount, "cgroup2", flags, options)
}

// findCgroup2Mount returns where the root of cgroup2 is mounted, or "", and the options of the file system.
func findCgroup2Mount(mountinfo string) (mountPoint, options string) {
	for _, mount := range procfile.ParseMounts(mountinfo) {
		if mount.Type == "cgroup2" && mount.Root == "/" {
			return mount.Point, mount.Options
		}
	}
	return "", ""
}

// findBase returns the base for a daemon that names none: see Open.
func (s system) findBase() (string, error) {
	mount, own, err := s.findOwnCgroup()
	if err != nil {
		return "", err
	}
	if own == "/" {
		return filepath.Join(mount, ownBase), nil
	}

	parent := filepath.Join(mount, filepath.Dir(own))
	if strings.HasSuffix(own, serviceSubgroup) || filepath.Base(parent) == slice {
		return parent, nil
	}
	if parent != mount && isDelegated(parent) {
		return parent, nil
	}
	if dir := filepath.Join(mount, own); isDelegated(dir) {
		return dir, nil
	}
	if s.isRoot {
		return filepath.Join(mount, ownBase), nil
	}
	return "", fmt.Errorf("the daemon can't create cgroups below its own (%s): "+
		"run it as blixard.service or as root, or name another cgroup (serve --cgroup)", own)
}

// slice contains only blixard.service. Before version 254, systemd starts a service in the delegated
// cgroup itself, which rules that cgroup out as a base. The slice has the same controllers.
const slice = "blixard.slice"

// serviceSubgroup is where systemd 254 and newer start blixard.service. Its parent is delegated.
const serviceSubgroup = "/" + slice + "/blixard.service/daemon"

// isDelegated reports whether a service manager has delegated a cgroup. Ownership is not
// enough: a user owns the slices of a session, but the service manager controls them.
func isDelegated(dir string) bool {
	return hasDelegationMark(dir) || isDelegatedByUserManager(dir)
}

// userUnit matches the cgroup of a service or a scope that belongs to a user's service manager.
var userUnit = regexp.MustCompile(`/user@\d+\.service/([^/]+\.slice/)*[^/]+\.(service|scope)$`)

// isDelegatedByUserManager asks the service manager of the user, which does not mark the cgroups that it delegates.
func isDelegatedByUserManager(dir string) bool {
	const timeout = 30 * time.Second
	if !userUnit.MatchString(dir) {
		return false
	}

	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	answer, err := exec.CommandContext(ctx, "systemctl", "--user", "show", "--property=Delegate", "--", filepath.Base(dir)).Output()
	return err == nil && string(answer) == "Delegate=yes\n"
}

// hasDelegationMark reports whether a cgroup has the attribute that the system's service manager gives to delegated ones.
func hasDelegationMark(dir string) bool {
	for _, name := range []string{"trusted.delegate", "user.delegate"} {
		value := make([]byte, 8)
		length, err := unix.Getxattr(dir, name, value)
		if err == nil && string(value[:length]) == "1" {
			return true
		}
	}
	return false
}

// checkInCgroupFS returns an error unless dir is a cgroup, or would be one if it were created.
func checkInCgroupFS(dir string) error {
	// A directory that does not exist yet will be in the file system of its nearest existing parent.
	var st unix.Statfs_t
	existing := dir
	err := unix.Statfs(existing, &st)
	for errors.Is(err, unix.ENOENT) && existing != filepath.Dir(existing) {
		existing = filepath.Dir(existing)
		err = unix.Statfs(existing, &st)
	}
	if err != nil {
		return fmt.Errorf("find the file system of the cgroup %s: %w", dir, err)
	}

	if st.Type != unix.CGROUP2_SUPER_MAGIC {
		return fmt.Errorf("%s is not in a cgroup2 file system", dir)
	}
	return nil
}

// enableController enables a controller for the children of a cgroup. It does nothing if dir is "".
func enableController(dir, controller string) error {
	if dir == "" {
		return nil
	}

	if slices.Contains(readFields(filepath.Join(dir, "cgroup.subtree_control")), controller) {
		return nil
	}
	if !slices.Contains(readFields(filepath.Join(dir, "cgroup.controllers")), controller) {
		return fmt.Errorf("%s does not have it (it may be mounted as version 1, or not enabled in the parent cgroup)", dir)
	}
	if err := writeControl(dir, "cgroup.subtree_control", "+"+controller); err != nil {
		return fmt.Errorf("%s can't enable it for its children: %w", dir, err)
	}
	return nil
}

// readFields returns the words in a file, or none if it can't be read.
func readFields(file string) []string {
	b, _ := os.ReadFile(file)
	return strings.Fields(string(b))
}

func writeControl(dir, file, text string) error {
	return os.WriteFile(filepath.Join(dir, file), []byte(text), 0)
}

// Shims returns the cgroup of the shims.
func (t *Tree) Shims() string { return filepath.Join(t.own, "shims") }

// Background returns the cgroup for programs that yield to the VMs.
func (t *Tree) Background() string { return filepath.Join(t.own, "background") }

func (t *Tree) vms() string { return filepath.Join(t.own, "vms") }

func (t *Tree) vmDir(uid string) string {
	h := sha256.Sum256([]byte(uid))
	return filepath.Join(t.vms(), hex.EncodeToString(h[:])[:16])
}

// Prepare recreates the cgroup of a VM that is not running, with the available limits. Prepare returns
// the path at which the shim creates the cgroup of this attempt.
func (t *Tree) Prepare(uid, attempt string, l Limits) (string, error) {
	if err := t.Remove(uid); err != nil {
		return "", err
	}

	dir := t.vmDir(uid)
	if err := mkdir(dir); err != nil {
		return "", fmt.Errorf("create the VM's cgroup: %w", err)
	}

	for _, controller := range t.Bounds {
		if err := l.applyTo(dir, controller); err != nil {
			return "", errors.Join(fmt.Errorf("set the limits of the VM's cgroup: %w", err), os.Remove(dir))
		}
	}
	return filepath.Join(dir, attempt), nil
}

// applyTo writes the limits of one controller to the cgroup in dir.
func (l Limits) applyTo(dir, controller string) error {
	switch controller {
	case "memory":
		limitErr := writeControl(dir, "memory.max", formatLimit(l.MemoryBytes))
		groupErr := writeControl(dir, "memory.oom.group", "1") // the OOM killer must end all processes of the VM together
		reservedErr := writeControl(dir, "memory.min", strconv.FormatUint(l.ReservedBytes, 10))
		return errors.Join(limitErr, groupErr, reservedErr)
	case "cpu":
		return l.applyCPU(dir)
	case "pids":
		return writeControl(dir, "pids.max", formatLimit(l.Processes))
	}
	return nil
}

func (l Limits) applyCPU(dir string) error {
	const (
		periodMicros = 100_000
		minWeight    = 1
		maxWeight    = 10_000
	)
	quotaMicros := l.CPUs * periodMicros / 100
	weight := min(max(l.Weight, minWeight), maxWeight)

	limitErr := writeControl(dir, "cpu.max", formatLimit(quotaMicros)+" "+strconv.Itoa(periodMicros))
	weightErr := writeControl(dir, "cpu.weight", strconv.FormatUint(weight, 10))
	return errors.Join(limitErr, weightErr)
}

// formatLimit returns a limit as the kernel expects it. 0 is unlimited.
func formatLimit(limit uint64) string {
	if limit == 0 {
		return "max"
	}
	return strconv.FormatUint(limit, 10)
}

// Kill sends SIGKILL to all processes of a VM, and does not wait for their end.
func (t *Tree) Kill(uid string) error {
	err := os.WriteFile(filepath.Join(t.vmDir(uid), "cgroup.kill"), []byte("1"), 0)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}

// Remove removes the cgroup of a VM that is not running, if it exists.
func (t *Tree) Remove(uid string) error { return removeWithChildren(t.vmDir(uid)) }

// removeWithChildren removes as much of a cgroup as it can, and returns all errors.
func removeWithChildren(dir string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}

	errs := []error{err}
	for _, entry := range entries {
		if entry.IsDir() {
			errs = append(errs, removeWithChildren(filepath.Join(dir, entry.Name())))
		}
	}
	errs = append(errs, rmdir(dir))
	return errors.Join(errs...)
}

func rmdir(dir string) error {
	if err := unix.Rmdir(dir); err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("remove the cgroup %s: %w", dir, err)
	}
	return nil
}

// Sweep removes the empty cgroups, except those of the given VMs.
func (t *Tree) Sweep(uids []string) error {
	known := map[string]bool{}
	for _, uid := range uids {
		known[t.vmDir(uid)] = true
	}

	entries, err := os.ReadDir(t.vms())
	if err != nil {
		return err
	}

	var errs []error
	for _, entry := range entries {
		dir := filepath.Join(t.vms(), entry.Name())
		if !entry.IsDir() || known[dir] {
			continue
		}
		if isEmpty(dir) {
			errs = append(errs, removeWithChildren(dir))
		}
	}
	return errors.Join(errs...)
}

// SweepOthers removes the empty trees of daemons that were killed. A running daemon holds the lock
// of its tree.
func (t *Tree) SweepOthers(ctx context.Context) error {
	all, err := filepath.Glob(filepath.Join(t.base, namePrefix+"*"))
	errs := []error{err}
	for _, dir := range all {
		if ctx.Err() != nil {
			break
		}
		if dir != t.own {
			errs = append(errs, sweepOther(dir))
		}
	}
	return errors.Join(errs...)
}

// sweepOther removes the tree of another daemon, if neither that daemon nor any of its processes runs.
func sweepOther(dir string) error {
	lockDir := filepath.Join(dir, lockName)
	fd, err := lockCgroup(lockDir, unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) || errors.Is(err, unix.ENOENT) {
		return nil // the daemon runs, or is of a version without the lock
	}
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	if !isEmpty(dir) {
		return nil
	}

	// The lock is removed last, so that a daemon that restarts waits until the other cgroups are gone.
	entries, err := os.ReadDir(dir)
	errs := []error{err}
	for _, entry := range entries {
		if entry.IsDir() && entry.Name() != lockName {
			errs = append(errs, removeWithChildren(filepath.Join(dir, entry.Name())))
		}
	}
	errs = append(errs, rmdir(lockDir))
	if err := errors.Join(errs...); err != nil {
		return err
	}

	_ = unix.Rmdir(dir) // fails if its daemon has restarted by now
	return nil
}

// isEmpty reports whether a cgroup and its descendants have no processes.
func isEmpty(dir string) bool {
	events, _ := os.ReadFile(filepath.Join(dir, "cgroup.events"))
	return bytes.Contains(events, []byte("populated 0\n"))
}

func (t *Tree) releaseLock() {
	if t.lockFD >= 0 {
		_ = unix.Close(t.lockFD) // a directory, which was only locked
	}
	t.lockFD = -1
}

// Close releases the lock, and removes the tree if it has no VMs.
func (t *Tree) Close() {
	defer t.releaseLock()
	if rmdir(t.vms()) != nil {
		return // VMs are left; other daemons need the lock directory to sweep the tree later
	}

	for _, dir := range []string{t.Shims(), t.Background(), filepath.Join(t.own, lockName), t.own} {
		if unix.Rmdir(dir) != nil {
			return
		}
	}
	if t.created {
		_ = unix.Rmdir(t.base) // other daemons may be in it
	}
}
