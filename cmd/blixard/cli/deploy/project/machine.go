package project

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// machine limits a project to its directory and to the paths that the user has named, and records the paths in use.
type machine struct {
	dir     string
	allowed []string
	used    map[string]bool
}

// allow permits some paths of the command line, and returns them as absolute paths.
func (m *machine) allow(paths []string, followLast bool) (resolved []string, err error) {
	for _, path := range paths {
		last := ""
		if !followLast {
			path, last = filepath.Split(path)
		}
		if path, err = filepath.Abs(path); err == nil {
			path, err = followLinks(path)
		}
		if err != nil {
			return nil, err
		}
		resolved = append(resolved, filepath.Join(path, last))
	}
	m.allowed = append(m.allowed, resolved...)
	return resolved, nil
}

// followLinks resolves the links of a clean, absolute path whose end may be missing.
func followLinks(path string) (string, error) {
	resolved, err := filepath.EvalSymlinks(path)
	if !errors.Is(err, fs.ErrNotExist) {
		return resolved, err
	}
	if target, err := os.Readlink(path); err == nil {
		return "", fmt.Errorf("%s is a link to %s, which does not exist", path, target)
	}
	parent, err := followLinks(filepath.Dir(path))
	return filepath.Join(parent, filepath.Base(path)), err
}

func (m *machine) check(path string) (string, error) {
	path = specfile.JoinPath(m.dir, path)
	resolved, err := followLinks(path)
	contains := func(dir string) bool { return strings.HasPrefix(resolved+"/", strings.TrimSuffix(dir, "/")+"/") }
	if err != nil || contains(m.dir) || slices.ContainsFunc(m.allowed, contains) {
		return resolved, err
	}
	if resolved != path {
		path += " leads to " + resolved + ", which"
	}
	return "", &specfile.Error{Message: path + " is outside of the project's directory",
		Advice: "if the project may use it, add --allow-path " + quote(resolved)}
}

// quote returns a path as one word for a shell.
func quote(path string) string {
	if strings.ContainsAny(path, " \t\n!\"#$&'()*;<>?[\\]`{|}") {
		return "'" + strings.ReplaceAll(path, "'", `'\''`) + "'"
	}
	return path
}

func (m *machine) Resolve(path string) (string, error) {
	path, err := m.check(path)
	if err == nil {
		m.used[path] = true
	}
	return path, err
}

func (m *machine) Stat(path string) (fs.FileInfo, error) {
	path, err := m.check(path)
	if err != nil {
		return nil, err
	}
	return os.Stat(path)
}

const maxFileBytes = 4 << 20

func (m *machine) ReadFile(path string) ([]byte, error) {
	path, err := m.check(path)
	if err != nil {
		return nil, err
	}
	f, err := draft.OpenRegular(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	m.used[path] = true
	content, err := io.ReadAll(io.LimitReader(f, maxFileBytes+1))
	if len(content) > maxFileBytes {
		return nil, fmt.Errorf("%s is larger than the limit of %s", path, output.Bytes(maxFileBytes))
	}
	return content, err
}

func (*machine) Environ() map[string]string {
	env := map[string]string{}
	for _, variable := range os.Environ() {
		name, value, _ := strings.Cut(variable, "=")
		env[name] = value
	}
	return env
}

func (m *machine) paths() []string { return slices.Sorted(maps.Keys(m.used)) }
