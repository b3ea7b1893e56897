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
	for _, e := range entries {
		if IsSpecFile(e.Name()) {
			specFiles = append(specFiles, filepath.Join(dir, e.Name()))
		}
	}
	for found, infix := range []string{"", ".override"} {
		for _, pattern := range []string{"compose%s.yaml", "compose%s.yml", "docker-compose%s.yml", "docker-compose%s.yaml"} {
			path := filepath.Join(dir, fmt.Sprintf(pattern, infix))
			if _, err := os.Lstat(path); err == nil && len(composeFiles) == found {
				composeFiles = append(composeFiles, path)
			}
		}
	}
	return composeFiles, specFiles
}

// IsSpecFile reports whether a path has the name of a spec file.
func IsSpecFile(path string) bool {
	return slices.ContainsFunc([]string{"yaml", "yml", "json"}, func(end string) bool { return strings.HasSuffix("."+filepath.Base(path), ".blixard."+end) })
}

// Options are the flags that select and configure the files of a project.
type Options struct {
	Files      []string // at least one; the directory of the first is that of the project
	Name       string
	Profiles   []string
	EnvFiles   []string
	AllowPaths []string // files and directories outside of the project that it may read
}

// Load reads compose files or spec files.
func Load(ctx context.Context, o Options) (*specfile.Project, error) {
	isSpec := IsSpecFile(o.Files[0])
	if slices.ContainsFunc(o.Files, func(path string) bool { return IsSpecFile(path) != isSpec }) {
		return nil, failure.Usagef("compose files can't be combined with spec files")
	}
	if isSpec && len(o.Profiles)+len(o.EnvFiles) > 0 {
		return nil, failure.Usagef("--profile and --env-file require a compose file")
	}
	m := &machine{used: map[string]bool{}}
	// Find may have chosen a file, so a link in its place must not allow its target.
	files, badFile := m.allow(o.Files, false)
	envFiles, badEnvFile := m.allow(o.EnvFiles, true)
	if _, err := m.allow(o.AllowPaths, true); cmp.Or(badFile, badEnvFile, err) != nil {
		return nil, failure.Usagef("%v", cmp.Or(badFile, badEnvFile, err))
	}
	m.dir = filepath.Dir(files[0])
	p, err := read(ctx, m, isSpec, compose.Options{Files: files, EnvFiles: envFiles, Name: o.Name, Profiles: o.Profiles})
	if err != nil {
		return nil, err
	}
	p.Paths = m.paths()
	return p, linkBuilds(p)
}

// LoadPasted reads the text of one file, which can use neither other files nor the environment. The name may be empty.
func LoadPasted(ctx context.Context, text string, isCompose bool, name string) (*specfile.Project, error) {
	return read(ctx, specfile.Pasted(text), !isCompose, compose.Options{Files: []string{specfile.PastedFile}, Name: name})
}

func read(ctx context.Context, m specfile.Machine, isSpec bool, o compose.Options) (p *specfile.Project, err error) {
	if isSpec {
		p, err = specfile.ReadProject(m, o.Files...)
		p.Name = cmp.Or(o.Name, p.Name, compose.DefaultName(p.Dir))
	} else {
		p, err = compose.Load(ctx, m, o)
	}
	if err == nil {
		err = compose.Validate(p)
	}
	return p, explain(err)
}

// explain turns the mistakes of a project into one failure. Their texts may come from a stranger.
func explain(err error) error {
	list, ok := errors.AsType[specfile.Errors](err)
	if !ok {
		return err
	}
	if len(list) == 1 {
		return &failure.Failure{Code: failure.ExitUsage, What: output.OneLine(list[0].Summary()), Next: output.OneLine(list[0].Advice)}
	}
	var lines []string
	for _, e := range list {
		lines = append(lines, output.OneLine(e.Error()))
	}
	return &failure.Failure{Code: failure.ExitUsage, What: fmt.Sprintf("%d parts of the project can't be deployed", len(list)),
		Why: strings.Join(lines, nextLine)}
}

// nextLine continues the reason of a failure below its first line.
const nextLine = "\n           "
