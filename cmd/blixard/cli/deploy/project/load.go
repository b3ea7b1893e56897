// Package project prepares a directory with compose files or spec files for a deploy, in three steps:
//
//	Load      reads the files, without a cluster
//	Resolve   completes the specs for one cluster, and changes nothing
//	Provide   uploads, builds and pulls all that the specs need
package project

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/rpc/deploy/compose"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// Find returns the compose file of a directory with its override, as Docker chooses them, and the spec files.
func Find(dir string) (composeFiles, specFiles []string) {
	entries, _ := os.ReadDir(cmp.Or(dir, ".")) // the caller reports that there is no file
	for _, entry := range entries {
		if IsSpecFile(entry.Name()) {
			specFiles = append(specFiles, filepath.Join(dir, entry.Name()))
		}
	}

	base := findComposeFile(dir, "")
	if base == "" {
		return nil, specFiles
	}
	composeFiles = []string{base}
	if override := findComposeFile(dir, ".override"); override != "" {
		composeFiles = append(composeFiles, override)
	}
	return composeFiles, specFiles
}

// findComposeFile returns the preferred compose file that has infix before its extension, or "".
func findComposeFile(dir, infix string) string {
	for _, pattern := range []string{"compose%s.yaml", "compose%s.yml", "docker-compose%s.yml", "docker-compose%s.yaml"} {
		path := filepath.Join(dir, fmt.Sprintf(pattern, infix))
		if _, err := os.Lstat(path); err == nil {
			return path
		}
	}
	return ""
}

// IsSpecFile reports whether a path has the name of a spec file, such as blixard.yaml or web.blixard.json.
func IsSpecFile(path string) bool {
	name := filepath.Base(path)
	for _, plain := range []string{"blixard.yaml", "blixard.yml", "blixard.json"} {
		if name == plain || strings.HasSuffix(name, "."+plain) {
			return true
		}
	}
	return false
}

// IsComposeFile reports whether a path has neither the name of a spec file nor that of a Nix file.
func IsComposeFile(path string) bool { return !IsSpecFile(path) && filepath.Ext(path) != ".nix" }

// Options are the flags that select and configure the files of a project.
type Options struct {
	Files      []string // at least one; the directory of the first is that of the project
	Name       string
	Profiles   []string
	Services   []string // their profiles are selected too
	EnvFiles   []string
	AllowPaths []string // files and directories outside of the project that it may read
}

// Load reads compose files or spec files.
func Load(ctx context.Context, o Options) (*specfile.Project, error) {
	isSpec := IsSpecFile(o.Files[0])
	isMixed := slices.ContainsFunc(o.Files, func(path string) bool { return IsSpecFile(path) != isSpec })
	if isMixed {
		return nil, failure.Usagef("compose files can't be combined with spec files")
	}
	if isSpec && len(o.Profiles)+len(o.EnvFiles) > 0 {
		return nil, failure.Usagef("--profile and --env-file require a compose file")
	}

	m := &machine{used: map[string]bool{}}
	files, envFiles, err := m.allowOptions(o)
	if err != nil {
		return nil, failure.Usagef("%v", err)
	}
	m.dir = filepath.Dir(files[0])

	project, err := read(ctx, m, isSpec, compose.Options{Files: files, EnvFiles: envFiles, Name: o.Name, Profiles: o.Profiles, Services: o.Services})
	if err != nil {
		return nil, err
	}
	project.Paths = m.paths()
	return project, linkBuilds(project)
}

// LoadPasted reads the text of one file, which can use neither other files nor the environment. The name may be empty.
func LoadPasted(ctx context.Context, text string, isCompose bool, name string) (*specfile.Project, error) {
	options := compose.Options{Files: []string{specfile.PastedFile}, Name: name}
	return read(ctx, specfile.Pasted(text), !isCompose, options)
}

// read reads and validates the files of a project.
func read(ctx context.Context, m specfile.Machine, isSpec bool, o compose.Options) (*specfile.Project, error) {
	var project *specfile.Project
	var err error
	if isSpec {
		project, err = specfile.ReadProject(m, o.Files...)
		project.Name = cmp.Or(o.Name, project.Name, compose.DefaultName(project.Dir))
	} else {
		project, err = compose.Load(ctx, m, o)
	}
	if err != nil && isSpec {
		return project, explain(err)
	}

	// A user who must edit the file gets all mistakes at once. A value that was refused may also be invalid.
	mistakes, _ := errors.AsType[specfile.Errors](err)
	invalid, _ := errors.AsType[specfile.Errors](compose.Validate(project))
	invalid = slices.DeleteFunc(invalid, func(e *specfile.Error) bool {
		return slices.ContainsFunc(mistakes, func(refusal *specfile.Error) bool {
			isUnreadSecret := strings.HasPrefix(e.Field, "secrets.") && strings.HasPrefix(refusal.Field, e.Field+".")
			return refusal.Position == e.Position || isUnreadSecret
		})
	})
	mistakes = append(mistakes, invalid...)
	return project, explain(mistakes.Err())
}

// explain turns the mistakes of a project into one failure. Their texts may come from a stranger.
func explain(err error) error {
	mistakes, ok := errors.AsType[specfile.Errors](err)
	if !ok {
		return err
	}
	if len(mistakes) == 1 {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: output.OneLine(mistakes[0].Summary()),
			Next: output.OneLine(mistakes[0].Advice),
		}
	}

	var lines []string
	for _, mistake := range mistakes {
		lines = append(lines, output.OneLine(mistake.Error()))
	}
	return &failure.Failure{
		Code: failure.ExitUsage,
		What: fmt.Sprintf("the project has %d problems", len(mistakes)),
		Why:  strings.Join(lines, NextLine),
	}
}

// NextLine continues the reason of a failure below its first line.
const NextLine = "\n           "
