package agent

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

const defaultPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// userError means that the user or a group of a command does not exist.
type userError struct{ error }

func (c Command) withDefaults(defaults Command) Command {
	if len(c.Argv) == 0 {
		c.Argv = defaults.Argv
	}
	c.Env = slices.Concat(defaults.Env, c.Env) // later variables override earlier ones
	c.Dir = cmp.Or(c.Dir, defaults.Dir)
	c.User = cmp.Or(c.User, defaults.User)
	c.Groups = defaults.Groups
	return c
}

// resolveCommand looks up the user and the program of a command in the files of the guest.
func resolveCommand(c Command) (*exec.Cmd, error) {
	if len(c.Argv) == 0 {
		return nil, errors.New("the command is empty")
	}

	credential, home, err := lookupUser(smallFiles("/"), c.User, c.Groups)
	if err != nil {
		return nil, userError{err}
	}
	if c.User == "" && os.Geteuid() != 0 {
		credential = nil // the default is root, which an agent without privileges can't become
	}

	// The command's own variables come last, and so override the defaults.
	hasTerminal := c.Terminal != nil
	env := []string{"PATH=" + defaultPath, "HOME=" + home}
	if hasTerminal {
		env = append(env, "TERM=xterm")
	}
	env = append(env, c.Env...)

	dir := cmp.Or(c.Dir, "/")
	if info, err := os.Stat(dir); err != nil || !info.IsDir() {
		return nil, fmt.Errorf("the working directory %s does not exist", dir)
	}

	cmd := &exec.Cmd{
		Args:        c.Argv,
		Env:         env,
		Dir:         dir,
		SysProcAttr: &syscall.SysProcAttr{Setsid: true, Setctty: hasTerminal, Credential: credential},
	}
	cmd.Path, err = lookupProgram(cmd)
	return cmd, err
}

// lookupProgram searches the PATH of the command. exec.LookPath would use the agent's.
func lookupProgram(cmd *exec.Cmd) (string, error) {
	name := cmd.Args[0]
	if strings.Contains(name, "/") {
		return name, nil
	}

	// The last PATH takes effect.
	path := ""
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
