package agent

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

const defaultPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// resolveCommand looks up the user and the program of a command in the files of the guest.
func resolveCommand(c Command) (*exec.Cmd, error) {
	if len(c.Argv) == 0 {
		return nil, errors.New("the command is empty")
	}
	credential, home, err := lookupUser(c.User)
	if err != nil {
		return nil, err
	}
	env := []string{"PATH=" + defaultPath, "HOME=" + home}
	if c.Terminal != nil {
		env = append(env, "TERM=xterm")
	}
	cmd := &exec.Cmd{
		Args: c.Argv, Env: append(env, c.Env...), Dir: cmp.Or(c.Dir, "/"),
		SysProcAttr: &syscall.SysProcAttr{Setsid: true, Setctty: c.Terminal != nil, Credential: credential},
	}
	if info, err := os.Stat(cmd.Dir); err != nil || !info.IsDir() {
		return nil, fmt.Errorf("the working directory %s does not exist", cmd.Dir)
	}
	cmd.Path, err = lookupProgram(cmd)
	return cmd, err
}

// lookupProgram searches the PATH of the command. exec.LookPath would use the agent's.
func lookupProgram(cmd *exec.Cmd) (string, error) {
	name, path := cmd.Args[0], ""
	if strings.Contains(name, "/") {
		return name, nil
	}
	for _, variable := range cmd.Env {
		if value, ok := strings.CutPrefix(variable, "PATH="); ok {
			path = value
		}
	}
	for _, dir := range filepath.SplitList(path) {
		if !filepath.IsAbs(dir) {
			dir = filepath.Join(cmd.Dir, dir)
		}
		if found, err := exec.LookPath(filepath.Join(dir, name)); err == nil {
			return found, nil
		}
	}
	return "", fmt.Errorf("%s: %w", name, exec.ErrNotFound)
}

// lookupUser resolves USER[:GROUP] as the OCI image specification describes it (config.md, User).
// Numbers need no entry in /etc/passwd. The credential of the empty user is nil.
func lookupUser(spec string) (credential *syscall.Credential, home string, err error) {
	name, group, _ := strings.Cut(cmp.Or(spec, "0"), ":")
	u, err := user.Lookup(name)
	if err != nil {
		u, err = user.LookupId(name)
	}
	var others []string
	if err != nil {
		u = &user.User{Uid: name, Gid: "0", HomeDir: "/"}
	} else if group == "" {
		others, _ = u.GroupIds() // an image needs no /etc/group
	}
	if spec == "" {
		return nil, u.HomeDir, nil
	}
	if g, err := user.LookupGroup(group); err == nil {
		group = g.Gid
	}
	uid, err := strconv.ParseUint(u.Uid, 10, 31)
	if err != nil {
		return nil, "", fmt.Errorf("the user %q is not in /etc/passwd", name)
	}
	var gids []uint32
	for _, g := range append([]string{cmp.Or(group, u.Gid)}, others...) {
		gid, err := strconv.ParseUint(g, 10, 31)
		if err != nil {
			return nil, "", fmt.Errorf("the group %q is not in /etc/group", g)
		}
		gids = append(gids, uint32(gid))
	}
	return &syscall.Credential{Uid: uint32(uid), Gid: gids[0], Groups: gids[1:]}, u.HomeDir, nil
}

// ParseSignal returns the signal for a name such as SIGTERM, TERM, 15 or SIGRTMIN+3, or else 0.
func ParseSignal(name string) syscall.Signal {
	const rtMin, rtMax = 34, 64 // as in glibc
	name = strings.TrimPrefix(strings.ToUpper(name), "SIG")
	base, offset := 0, name
	if rest, ok := strings.CutPrefix(name, "RTMIN"); ok {
		base, offset = rtMin, cmp.Or(rest, "0")
	} else if rest, ok := strings.CutPrefix(name, "RTMAX"); ok {
		base, offset = rtMax, cmp.Or(rest, "0")
	}
	if n, err := strconv.Atoi(offset); err == nil && base+n > 0 && base+n <= rtMax {
		return syscall.Signal(base + n)
	}
	return unix.SignalNum("SIG" + name)
}
