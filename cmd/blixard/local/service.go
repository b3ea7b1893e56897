package local

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/cmd/blixard/packaging"
	"github.com/blixard/blixard/proto/advice"
	"github.com/blixard/blixard/vmm/durable"
)

// Service is blixard.service in the systemd of the machine, or in that of a user. IsActive, IsEnabled and StopsGuests
// also accept nil, which stands for no service.
type Service struct {
	user *user.User // nil for the machine's
}

func hasSystemd() bool { return exists("/run/systemd/system") }

// findService returns the service of this user, or nil without systemd.
func findService() *Service {
	if !hasSystemd() {
		return nil
	}
	if os.Geteuid() == 0 {
		return &Service{}
	}

	account, err := user.LookupId(strconv.Itoa(os.Geteuid()))
	if err != nil {
		return nil
	}
	home, _ := os.UserHomeDir() // empty without HOME
	if filepath.Clean(account.HomeDir) != filepath.Clean(home) {
		return nil // the service would use other directories
	}
	return &Service{user: account}
}

// Command returns a command line of systemctl or journalctl for messages.
func (s *Service) Command(program, args string) string {
	if s.user != nil {
		program += " --user"
	}
	return program + " " + args
}

// run runs systemctl or journalctl, and returns its output.
func (s *Service) run(ctx context.Context, program string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, program, args...)
	if s.user != nil {
		cmd.Args = slices.Insert(cmd.Args, 1, "--user")
		cmd.Env = append(os.Environ(), "XDG_RUNTIME_DIR="+s.runtimeDir(), "DBUS_SESSION_BUS_ADDRESS=unix:path="+s.runtimeDir()+"/bus")
	}

	rawOutput, err := cmd.CombinedOutput()
	output := strings.TrimSpace(string(rawOutput))
	if err == nil {
		return output, nil
	}

	commandLine := strings.Join(cmd.Args, " ")
	if ctx.Err() != nil {
		return output, fmt.Errorf("%s did not finish: %w", commandLine, context.Cause(ctx))
	}
	oneLine := strings.Join(strings.Fields(output), " ")
	return output, fmt.Errorf("%s: %w: %s", commandLine, err, oneLine)
}

func (s *Service) systemctl(ctx context.Context, args ...string) error {
	_, err := s.run(ctx, "systemctl", args...)
	return err
}

func (s *Service) runtimeDir() string { return "/run/user/" + s.user.Uid }

// hasManager reports whether the service's systemd runs. A user's runs during a login, or always with lingering.
func (s *Service) hasManager() bool {
	if s == nil {
		return false
	}
	return s.user == nil || exists(s.runtimeDir()+"/systemd/private")
}

// IsActive reports whether the daemon runs as the service.
func (s *Service) IsActive(ctx context.Context) bool {
	return s.hasManager() && s.systemctl(ctx, "is-active", packaging.DaemonUnit) == nil
}

// StopsGuests reports whether systemd shuts the guests down before the machine.
func (s *Service) StopsGuests(ctx context.Context) bool {
	return s.hasManager() && s.systemctl(ctx, "is-active", packaging.GuestsUnit) == nil
}

// IsEnabled reports whether the service starts with its systemd.
func (s *Service) IsEnabled(ctx context.Context) bool {
	return s.hasManager() && s.systemctl(ctx, "is-enabled", packaging.DaemonUnit) == nil
}

// LingerCommand returns the command that lets a user's services run without a login, or "" if they already can.
func (s *Service) LingerCommand() string {
	if s.user == nil || exists("/var/lib/systemd/linger/"+s.user.Username) {
		return ""
	}
	return "sudo loginctl enable-linger " + advice.Word(s.user.Username)
}

// tryLinger turns lingering on if polkit allows that, and waits for the user's systemd.
func (s *Service) tryLinger(ctx context.Context) {
	if s.LingerCommand() == "" {
		return
	}
	if err := exec.CommandContext(ctx, "loginctl", "--no-ask-password", "enable-linger", s.user.Username).Run(); err != nil {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, managerTimeout)
	defer cancel()
	ping := func() error { return s.systemctl(ctx, "show", "--property=Version") }
	_ = poll(ctx, nil, ping) // without that systemd, the daemon is a plain process
}

// managerTimeout is how long the systemd of a user may need to start.
const managerTimeout = 30 * time.Second

func (s *Service) unitDir() string {
	if s.user != nil {
		return filepath.Join(daemon.ConfigDir(), "..", "systemd", "user")
	}
	return "/etc/systemd/system"
}

// isDeclared reports whether the configuration of the system determines the service, as on NixOS.
func (s *Service) isDeclared() bool {
	if s.user != nil {
		return false
	}
	err := unix.Access(s.unitDir(), unix.W_OK)
	return errors.Is(err, unix.EROFS)
}

// isUsable reports whether the daemon can be started as the service.
func (s *Service) isUsable() bool {
	if !s.hasManager() {
		return false
	}
	if s.isDeclared() { // the unit can't be installed, so it must exist
		return exists(filepath.Join(s.unitDir(), packaging.DaemonUnit))
	}
	return true
}

// unitHeader marks the units that installUnits may replace.
const unitHeader = "# Written by Blixard. Change this unit with 'systemctl edit'.\n"

// isGenerated reports whether installUnits has written the daemon's unit.
func (s *Service) isGenerated() bool {
	text, _ := os.ReadFile(filepath.Join(s.unitDir(), packaging.DaemonUnit))
	return strings.HasPrefix(string(text), unitHeader)
}

// installUnits writes the units for this program, unless a package or an administrator has installed them.
func (s *Service) installUnits(ctx context.Context) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}

	isUser := s.user != nil
	for name, text := range packaging.Units(program, isUser) {
		if err := s.installUnit(ctx, name, text); err != nil {
			return fmt.Errorf("install the unit %s: %w", name, err)
		}
	}
	return s.systemctl(ctx, "daemon-reload")
}

func (s *Service) installUnit(ctx context.Context, name, text string) error {
	path := filepath.Join(s.unitDir(), name)
	if isAdministratorsUnit(path) {
		return nil
	}

	if !s.hasPackagedUnit(name) {
		if err := durable.MkdirAll(s.unitDir(), 0o755); err != nil {
			return err
		}
		return durable.WriteFile(path, []byte(unitHeader+text), 0o644)
	}

	// A unit that was written before the package was installed would hide the unit of the package.
	if _, err := os.ReadFile(path); err != nil {
		return nil
	}
	disableErr := s.systemctl(ctx, "disable", name)
	removeErr := os.Remove(path)
	return errors.Join(disableErr, removeErr)
}

// isAdministratorsUnit reports whether a path has a unit that installUnits has not written, or a link, as for a masked unit.
func isAdministratorsUnit(path string) bool {
	info, err := os.Lstat(path)
	if err != nil {
		return false
	}
	if !info.Mode().IsRegular() {
		return true
	}

	text, _ := os.ReadFile(path) // an unreadable file counts as empty
	return len(text) > 0 && !strings.HasPrefix(string(text), unitHeader)
}

func (s *Service) hasPackagedUnit(name string) bool {
	manager := "system"
	if s.user != nil {
		manager = "user"
	}
	return exists("/usr/lib/systemd/"+manager+"/"+name) || exists("/usr/local/lib/systemd/"+manager+"/"+name)
}

// requireMounts makes both units wait for the mounts of the node's directories. A disk with the option nofail may appear
// late or never, and the node would then start without its data. The systemd of a user can't wait for a mount.
func (s *Service) requireMounts(config *daemon.Config) error {
	if s.user != nil {
		return nil
	}

	dirs := otherDirectories(config)
	for _, unit := range []string{packaging.DaemonUnit, packaging.GuestsUnit} {
		dropIn := filepath.Join(s.unitDir(), unit+".d", "blixard-mounts.conf")
		if len(dirs) == 0 {
			if err := os.RemoveAll(dropIn); err != nil {
				return err
			}
			continue
		}

		if err := durable.MkdirAll(filepath.Dir(dropIn), 0o755); err != nil {
			return err
		}
		if err := durable.WriteFile(dropIn, []byte(packaging.MountsDropIn(dirs)), 0o644); err != nil {
			return err
		}
	}
	return nil
}

// mount lets the systemd of the machine mount what a directory is on. For any other service, it does nothing.
func (s *Service) mount(ctx context.Context, dir string) error {
	if s == nil || s.user != nil {
		return nil
	}

	// An empty transient unit pulls the mounts in, because only systemd can resolve their names.
	_, err := s.run(ctx, "systemd-run", "--quiet", "--collect", "--service-type=oneshot", "--property=RequiresMountsFor="+strconv.Quote(dir), "true")
	if err != nil {
		return &failure.Failure{
			Code: failure.ExitError,
			What: "the file system of the data directory " + dir + " can't be mounted",
			Why:  err.Error(),
			Next: "connect the disk or correct /etc/fstab; 'journalctl -b -p warning' shows the cause",
		}
	}
	return nil
}

// otherDirectories returns the directories of a node, except [packaging.DataDir], for which the units wait anyway.
// A directory below that may have a disk of its own. systemd follows no symbolic links, so their targets are included.
func otherDirectories(config *daemon.Config) []string {
	var dirs []string
	for _, dir := range []string{config.DataDir, config.CacheDir, config.TemplateDir} {
		if !filepath.IsAbs(dir) {
			continue
		}
		dirs = append(dirs, filepath.Clean(dir))
		if target, err := filepath.EvalSymlinks(dir); err == nil {
			dirs = append(dirs, target)
		}
	}

	slices.Sort(dirs)
	isCovered := func(dir string) bool { return dir == packaging.DataDir || dir == packaging.DataDir+"/cache" }
	return slices.DeleteFunc(slices.Compact(dirs), isCovered)
}

// WaitsForMountOf reports whether the daemon starts only after the mount of a directory, as far as a command can
// arrange that.
func (s *Service) WaitsForMountOf(ctx context.Context, dir string) bool {
	if s.user != nil || s.isDeclared() {
		return true
	}
	dirs, _ := s.run(ctx, "systemctl", "show", "--value", "--property=RequiresMountsFor", packaging.DaemonUnit)
	dir = filepath.Clean(dir)
	return slices.Contains(strings.Fields(dirs), dir) || strings.Contains(dirs, strconv.Quote(dir))
}

// start starts the service, now and at each boot.
func (s *Service) start(ctx context.Context, config *daemon.Config) error {
	if !s.isDeclared() {
		if err := s.requireMounts(config); err != nil {
			return fmt.Errorf("make the service wait for its mounts: %w", err)
		}
		if err := s.installUnits(ctx); err != nil {
			return err
		}
		if err := s.setEnabled(ctx, "enable"); err != nil {
			return err
		}
	}
	return s.systemctl(ctx, "start", packaging.DaemonUnit, packaging.GuestsUnit)
}

// stop stops the daemon, but not the VMs.
func (s *Service) stop(ctx context.Context) error {
	if !s.hasManager() {
		return nil
	}
	if state, _ := s.run(ctx, "systemctl", "is-active", packaging.DaemonUnit); state == "inactive" {
		return nil // the unit may not even exist
	}
	return s.systemctl(ctx, "stop", packaging.DaemonUnit)
}

// disable keeps the service from starting at boot.
func (s *Service) disable(ctx context.Context) error {
	switch {
	case s == nil || s.isDeclared():
		return nil
	case !s.hasManager(): // the user's next login would start the service
		return os.RemoveAll(filepath.Join(s.unitDir(), "default.target.wants", packaging.DaemonUnit))
	case !s.IsEnabled(ctx):
		return nil
	}
	return s.setEnabled(ctx, "disable")
}

// stopAndDisable disables the service even if the stop fails.
func (s *Service) stopAndDisable(ctx context.Context) error {
	stopErr := s.stop(ctx)
	disableErr := s.disable(ctx)
	return errors.Join(stopErr, disableErr)
}

// setEnabled runs 'systemctl enable' or 'systemctl disable', and syncs the result, which systemctl does not.
func (s *Service) setEnabled(ctx context.Context, verb string) error {
	if err := s.systemctl(ctx, verb, packaging.DaemonUnit); err != nil {
		return err
	}
	if !exists(s.unitDir()) {
		return nil
	}
	return durable.SyncTree(s.unitDir())
}
