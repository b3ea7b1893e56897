package project

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/proto/advice"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// machine limits a project to its directory and to the paths that the user has named, and records the paths in use.
type machine struct {
	dir       string
	allowed   []string
	used      map[string]bool
	readBytes int
}

// allowOptions permits the paths of the command line, and returns its files as absolute paths.
func (m *machine) allowOptions(o Options) (files, envFiles []string, err error) {
	// Find may have chosen a file, so a link in its place must not allow its target.
	files, err = m.allow(o.Files, resolveParent)
	if err != nil {
		return nil, nil, err
	}
	envFiles, err = m.allow(o.EnvFiles, resolvePath)
	if err != nil {
		return nil, nil, err
	}
	if _, err := m.allow(o.AllowPaths, resolvePath); err != nil {
		return nil, nil, err
	}
	return files, envFiles, nil
}

// allow permits some paths, and returns them in the form that resolve gives them.
func (m *machine) allow(paths []string, resolve func(string) (string, error)) ([]string, error) {
	var allowed []string
	for _, path := range paths {
		resolved, err := resolve(path)
		if err != nil {
			return nil, err
		}
		allowed = append(allowed, resolved)
	}
	m.allowed = append(m.allowed, allowed...)
	return allowed, nil
}

// resolvePath returns an absolute path without links.
func resolvePath(path string) (string, error) {
	absolute, err := filepath.Abs(path)
	if err != nil {
		return "", err
	}
	return followLinks(absolute)
}

// resolveParent is resolvePath, but does not follow a link in the last element.
func resolveParent(path string) (string, error) {
	dir, last := filepath.Split(path)
	dir, err := resolvePath(dir)
	if err != nil {
		return "", err
	}
	return filepath.Join(dir, last), nil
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

// check returns a path without links, or an error if the project may not use it.
func (m *machine) check(path string) (string, error) {
	path = specfile.JoinPath(m.dir, path)
	resolved, err := followLinks(path)
	if err != nil {
		return resolved, err
	}

	isBelow := func(dir string) bool { return strings.HasPrefix(resolved+"/", strings.TrimSuffix(dir, "/")+"/") }
	if isBelow(m.dir) || slices.ContainsFunc(m.allowed, isBelow) {
		return resolved, nil
	}

	subject := path
	if resolved != path {
		subject += " leads to " + resolved + ", which"
	}
	return "", &specfile.Error{
		Message: subject + " is outside of the project's directory",
		Advice:  "to permit that, repeat the command with --allow-path " + advice.Word(resolved),
	}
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

func (m *machine) ReadFile(path string) ([]byte, error) {
	path, err := m.check(path)
	if err != nil {
		return nil, err
	}
	if m.readBytes > maxReadBytes {
		return nil, fmt.Errorf("the project reads more than %s of files, if each use of a file counts", output.Bytes(maxReadBytes))
	}
	content, err := readLimited(path)
	if err != nil {
		return nil, err
	}

	m.used[path] = true
	m.readBytes += len(content)
	return content, nil
}

// maxReadBytes limits the sum of all reads, because a project can name one large file thousands of times.
const maxReadBytes = 128 << 20

// readLimited returns the content of a regular file that defines a project.
func readLimited(path string) ([]byte, error) {
	f, err := draft.OpenRegular(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return draft.ReadText(f, path)
}

func (m *machine) SystemFile(path string) (string, *specfile.File) {
	resolved, err := filepath.EvalSymlinks(path)
	if err != nil {
		return "", nil
	}
	m.used[resolved] = true

	content, err := os.ReadFile(resolved)
	if err != nil {
		return resolved, nil // a directory; the upload reports any other cause
	}
	return resolved, &specfile.File{Content: content, Mode: 0o444}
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
