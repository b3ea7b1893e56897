package compose

import (
	"cmp"
	"path/filepath"
	"strings"

	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/template"
	"github.com/compose-spec/compose-go/v2/types"

	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// Outline has the names in the files of a project.
type Outline struct {
	Project string
	// Names are those of the services and their containers, without the services of included files.
	Names []string
	// IsPartial means that the files include others.
	IsPartial bool
	// File is the first file.
	File string
}

// ReadOutline is much faster than Load, and also works for files that can't be deployed. Only their syntax must be right.
func ReadOutline(m specfile.Machine, o Options) (Outline, error) {
	r := newReader(m, filepath.Dir(o.Files[0]))
	restoreLogger := r.captureWarnings()
	defer restoreLogger()

	details, err := r.readProject(types.IncludeConfig{Path: o.Files, EnvFile: o.EnvFiles, ProjectDirectory: r.Dir}, m.Environ())
	if err != nil {
		return Outline{}, err
	}
	for _, file := range sortedKeys(r.malformed) {
		if err := r.malformed[file]; err != nil {
			return Outline{}, err
		}
	}

	outline := Outline{File: o.Files[0]}
	var written string
	for _, doc := range r.documents {
		var top struct {
			Name     string
			Include  []any
			Services map[string]struct {
				ContainerName string `yaml:"container_name"`
			}
		}
		_ = doc.root.Decode(&top) // a value of another type is left out
		outline.IsPartial = outline.IsPartial || len(top.Include) > 0
		written = cmp.Or(top.Name, written)
		for _, name := range sortedKeys(top.Services) {
			container, _ := template.Substitute(top.Services[name].ContainerName, details.Environment.Resolve) // Load reports a mistake
			outline.Names = append(outline.Names, name, cmp.Or(container, name))
		}
	}

	written, err = template.Substitute(written, details.Environment.Resolve)
	outline.Project = cmp.Or(o.Name, details.Environment[nameVariable], loader.NormalizeProjectName(written), DefaultName(r.Dir))
	return outline, err
}

// FileVariable names the compose files in place of -f, in the environment or in .env.
const FileVariable = "COMPOSE_FILE"

// ChosenFiles returns the paths in FileVariable for an absolute directory. The caller must check them.
func ChosenFiles(m specfile.Machine, dir string) (files []string) {
	r := newReader(m, dir)
	restoreLogger := r.captureWarnings()
	defer restoreLogger()

	details, _ := r.readProject(types.IncludeConfig{ProjectDirectory: dir}, m.Environ()) // Load reports the mistakes of .env
	env := details.Environment
	for path := range strings.SplitSeq(env[FileVariable], cmp.Or(env["COMPOSE_PATH_SEPARATOR"], ":")) {
		if path != "" {
			files = append(files, specfile.JoinPath(dir, path))
		}
	}
	return files
}
