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
	"github.com/blixard/blixard/cmd/blixard/packaging"
	"github.com/blixard/blixard/vmm/durable"
)

// Service is blixard.service in the systemd of the machine, or in that of a user.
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
	u, err := user.LookupId(strconv.Itoa(os.Geteuid()))
	if home, _ := os.UserHomeDir(); err != nil || filepath.Clean(u.HomeDir) != filepath.Clean(home) { // the service would use other directories
		return nil
	}
	return &Service{u}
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
	out, err := cmd.CombinedOutput()
	switch {
	case err != nil && ctx.Err() != nil:
		err = fmt.Errorf("%s did not finish: %w", strings.Join(cmd.Args, " "), context.Cause(ctx))
	case err != nil:
		err = fmt.Errorf("%s: %w: %s", strings.Join(cmd.Args, " "), err, strings.Join(strings.Fields(string(out)), " "))
	}
	return strings.TrimSpace(string(out)), err
}

func (s *Service) systemctl(ctx context.Context, args ...string) error {
	_, err := s.run(ctx, "systemctl", args...)
	return err
}

func (s *Service) runtimeDir() string { return "/run/user/" + s.user.Uid }

// hasManager reports whether the service's systemd runs. A user's runs during a login, or always with lingering.
func (s *Service) hasManager() bool {
	return s != nil && (s.user == nil || exists(s.runtimeDir()+"/systemd/private"))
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
	return "sudo loginctl enable-linger " + s.user.Username
}

// tryLinger turns lingering on if polkit allows that, and waits for the user's systemd.
func (s *Service) tryLinger(ctx context.Context) {
	if s.LingerCommand() != "" && exec.CommandContext(ctx, "loginctl", "--no-ask-password", "enable-linger", s.user.Username).Run() == nil {
		ctx, cancel := context.WithTimeout(ctx, managerTimeout)
		defer cancel()
		_ = poll(ctx, nil, func() error { return s.systemctl(ctx, "show", "--property=Version") }) // without it, the daemon is a plain process
	}
}

const managerTimeout = 30 * time.Second

func (s *Service) unitDir() string {
	if s.user != nil {
		return filepath.Join(daemon.ConfigDir(), "..", "systemd", "user")
	}
	return "/etc/systemd/system"
}

// isDeclared reports whether the configuration of the system determines the service, as on NixOS.
func (s *Service) isDeclared() bool {
	return s.user == nil && errors.Is(unix.Access(s.unitDir(), unix.W_OK), unix.EROFS)
}

// isUsable reports whether the daemon can be started as the service.
func (s *Service) isUsable() bool {
	return s.hasManager() && (!s.isDeclared() || exists(filepath.Join(s.unitDir(), packaging.DaemonUnit)))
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
	manager := "system"
	if s.user != nil {
		manager = "user"
	}
	for name, text := range packaging.Units(program, s.user != nil) {
		path := filepath.Join(s.unitDir(), name)
		old, readErr := os.ReadFile(path)
		st, _ := os.Lstat(path)
		switch {
		case st != nil && (!st.Mode().IsRegular() || len(old) > 0 && !strings.HasPrefix(string(old), unitHeader)):
			continue
		case !exists("/usr/lib/systemd/"+manager+"/"+name) && !exists("/usr/local/lib/systemd/"+manager+"/"+name):
			err = errors.Join(durable.MkdirAll(s.unitDir(), 0o755), durable.WriteFile(path, []byte(unitHeader+text), 0o644))
		case readErr == nil: // the file would hide the unit of the package
			err = errors.Join(s.systemctl(ctx, "disable", name), os.Remove(path))
		}
		if err != nil {
			return err
		}
	}
	return s.systemctl(ctx, "daemon-reload")
}

// start starts the service, now and at each boot.
func (s *Service) start(ctx context.Context) error {
	if !s.isDeclared() {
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

// setEnabled runs 'systemctl enable' or 'systemctl disable', and syncs the result, which systemctl does not.
func (s *Service) setEnabled(ctx context.Context, verb string) error {
	if err := s.systemctl(ctx, verb, packaging.DaemonUnit); err != nil || !exists(s.unitDir()) {
		return err
	}
	return durable.SyncTree(s.unitDir())
}
