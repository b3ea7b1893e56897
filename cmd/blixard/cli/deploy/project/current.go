package project

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/rpc/deploy/compose"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// ComposeFiles returns the files that COMPOSE_FILE names for a directory, or else those of Find. The result may be empty.
func ComposeFiles(dir string) ([]string, error) {
	resolved, err := resolvePath(dir)
	if err != nil {
		return nil, err
	}
	m := &machine{dir: resolved, used: map[string]bool{}}
	files := compose.ChosenFiles(m, resolved)
	if len(files) == 0 {
		files, _ = Find(dir)
		return files, nil
	}

	// A user who has read compose.yaml must not get a spec file or a flake, which can do more.
	for _, file := range files {
		if !IsComposeFile(file) {
			return nil, &failure.Failure{
				Code: failure.ExitUsage,
				What: fmt.Sprintf("%s has %q, which is not a compose file", compose.FileVariable, file),
				Why:  "spec files and flakes can run programs outside of VMs, so a variable can't select them",
				Next: "remove " + compose.FileVariable + " from .env or the environment, or name the file that you want with -f",
			}
		}
	}
	if os.Getenv(compose.FileVariable) != "" {
		return files, nil
	}

	// .env may come from a stranger, and the directory of the first file is open to the project.
	for _, file := range files {
		if _, err := m.check(filepath.Dir(file)); err != nil {
			return nil, failure.Usagef("%s in .env has %q, which is outside of the project's directory: use -f", compose.FileVariable, file)
		}
	}
	return files, nil
}

// NearestComposeFiles is ComposeFiles for the working directory, or else for its nearest parent that has some.
func NearestComposeFiles() ([]string, error) {
	files, err := ComposeFiles(".")
	if err != nil {
		return nil, err
	}
	dir, err := os.Getwd()
	if err != nil {
		return nil, err
	}

	for len(files) == 0 && dir != "/" {
		dir = filepath.Dir(dir)
		if findComposeFile(dir, "") != "" && !IsPublicDirectory(dir) {
			return ComposeFiles(dir)
		}
	}
	return files, nil
}

// IsPublicDirectory reports whether any user could have put a compose file into a directory, as into /tmp.
func IsPublicDirectory(dir string) bool {
	info, err := os.Stat(dir)
	return err == nil && info.Mode()&os.ModeSticky != 0
}

// ReadOutline returns the names in compose files.
func ReadOutline(o Options) (compose.Outline, error) {
	// Nothing of the files reaches a VM, so a link such as .env may lead anywhere.
	m := &machine{used: map[string]bool{}, allowed: []string{"/"}}
	files, envFiles, err := m.allowOptions(o)
	if err != nil {
		return compose.Outline{}, failure.Usagef("%v", err)
	}
	m.dir = filepath.Dir(files[0])

	outline, err := compose.ReadOutline(m, compose.Options{Files: files, EnvFiles: envFiles, Name: o.Name})
	if err != nil {
		return outline, &failure.Failure{
			Code: failure.ExitUsage,
			What: "cannot read the name of the project in " + m.dir,
			Why:  output.OneLine(err.Error()),
			Next: "correct the file, or run the command in another directory",
		}
	}
	return outline, nil
}

// CheckServices returns an error for the first name that is not an active service of a project.
func CheckServices(project *specfile.Project, names []string) error {
	for _, name := range names {
		if project.Service(name) == nil {
			return &failure.Failure{
				Code: failure.ExitNotFound,
				What: fmt.Sprintf("the project %s has no service named %q", project.Name, name),
				Next: "'blixard compose config --services' lists the services",
			}
		}
	}
	return nil
}

// RealPath returns an absolute path without links, as far as it exists.
func RealPath(path string) string {
	absolute, _ := filepath.Abs(path)
	resolved, _ := filepath.EvalSymlinks(absolute)
	return cmp.Or(resolved, absolute, path)
}
