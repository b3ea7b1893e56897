// Package compose reads compose files into a [specfile.Project].
//
// compose-go interpolates, merges and validates the files. This package adds two rules:
//   - Each key is converted, reported as having no effect, or refused: see [Keys].
//   - A file may come from a stranger, so each local path passes a [specfile.Machine] before it is read.
package compose

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/compose-spec/compose-go/v2/dotenv"
	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/types"
	"github.com/sirupsen/logrus"

	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// Options select the files of a project. Paths are absolute.
type Options struct {
	Files    []string // at least one; later ones override earlier ones
	EnvFiles []string // default: .env beside the first file
	Name     string   // default: COMPOSE_PROJECT_NAME, the name in the files, or that of the directory
	Profiles []string // default: COMPOSE_PROFILES
}

type mapping = map[string]any

// A reader converts one project, and collects all its mistakes.
type reader struct {
	*specfile.Project
	machine   specfile.Machine
	model     *types.Project
	documents []document
	malformed map[string]error // the syntax errors of files, by their relative paths
	includes  int
	errors    specfile.Errors
}

// Load returns the project that compose files describe. The error is [specfile.Errors].
func Load(ctx context.Context, m specfile.Machine, o Options) (*specfile.Project, error) {
	r := &reader{Project: &specfile.Project{Dir: filepath.Dir(o.Files[0])}, machine: m, malformed: map[string]error{}}
	defer r.captureWarnings()()
	if err := r.loadProject(ctx, o); err != nil {
		r.addLoadError(r.Relative(o.Files[0]), err)
	} else {
		r.convertProject()
	}
	r.Sort()
	r.Notes = slices.Compact(slices.Sorted(slices.Values(r.Notes)))
	return r.Project, r.errors.Err()
}

// DefaultName returns the name of a project in a directory.
func DefaultName(dir string) string { return loader.NormalizeProjectName(filepath.Base(dir)) }

func (r *reader) loadProject(ctx context.Context, o Options) (err error) {
	defer func() {
		if p := recover(); p != nil { // compose-go asserts the types of some values before it validates them
			err = fmt.Errorf("a value has the wrong type: %v", p)
		}
	}()
	details, err := r.readProject(types.IncludeConfig{Path: o.Files, EnvFile: o.EnvFiles, ProjectDirectory: r.Dir}, r.machine.Environ())
	if err != nil {
		return err
	}
	env := details.Environment
	if env["COMPOSE_FILE"] != "" {
		r.Notes = append(r.Notes, "COMPOSE_FILE has no effect: -f chooses the files")
	}
	if len(o.Profiles) == 0 {
		o.Profiles = strings.Fields(strings.ReplaceAll(env["COMPOSE_PROFILES"], ",", " "))
	}
	r.Name = cmp.Or(o.Name, env[nameVariable])
	model, err := r.loadModel(ctx, details, true)
	if err != nil {
		return err
	}
	options := &loader.Options{Profiles: o.Profiles, SkipResolveEnvironment: true, SkipResolveLabels: true}
	options.SetProjectName(r.Name, true)
	keys := escape(model).(mapping) // a copy, because the next call changes the model
	r.model, err = loader.ModelToProject(model, options, details)
	if err != nil {
		return err
	}
	r.model, r.Inactive = r.model.WithoutUnnecessaryResources(), r.model.DisabledServiceNames()
	for _, name := range r.Inactive {
		delete(keys["services"].(mapping), name)
	}
	r.checkKeys(keys, "", nil)
	return nil
}

const nameVariable = "COMPOSE_PROJECT_NAME"

// readProject reads the files of a project. The variables of env take precedence over those of its files.
func (r *reader) readProject(p types.IncludeConfig, env types.Mapping) (d types.ConfigDetails, err error) {
	if standard := filepath.Join(p.ProjectDirectory, ".env"); len(p.EnvFile) == 0 {
		if info, err := r.machine.Stat(standard); !errors.Is(err, fs.ErrNotExist) && (err != nil || !info.IsDir()) {
			p.EnvFile = []string{standard}
		}
	}
	variables := map[string]string{}
	for _, path := range p.EnvFile {
		if err := r.readVariables(types.EnvFile{Path: path}, variables, env); err != nil {
			return d, err
		}
	}
	d = types.ConfigDetails{WorkingDir: p.ProjectDirectory, Environment: env.Clone().Merge(variables)}
	for _, path := range p.Path {
		content, err := r.readDocuments(path)
		if err != nil {
			return d, err
		}
		d.ConfigFiles = append(d.ConfigFiles, types.ConfigFile{Filename: r.Relative(path), Content: append(slices.Clip(content), '\n')})
	}
	return d, nil
}

// readVariables adds the variables of a file to others. Their values may use those and env.
func (r *reader) readVariables(file types.EnvFile, others, env types.Mapping) error {
	if file.Path == "/dev/null" {
		return nil
	}
	content, err := r.machine.ReadFile(file.Path)
	if err != nil {
		return err
	}
	if file.Format != "raw" {
		return dotenv.ParseWithFormat(bytes.NewReader(content), r.Relative(file.Path), others, env.Resolve, file.Format)
	}
	for line := range strings.Lines(string(content)) {
		name, value, ok := strings.Cut(strings.TrimRight(strings.TrimLeft(line, " \t"), "\r\n"), "=")
		if !ok {
			value, ok = env[name]
		}
		if ok && !strings.HasPrefix(name, "#") {
			others[name] = value
		}
	}
	return nil
}

// maxIncludes also ends cycles.
const maxIncludes = 100

// loadModel merges the files of a project with those that they include. The library would read the .env files of
// included projects without a hook. So we load these projects, and pass them on as files that the others override.
func (r *reader) loadModel(ctx context.Context, d types.ConfigDetails, isMain bool) (mapping, error) {
	common := func(o *loader.Options) {
		o.SetProjectName(cmp.Or(r.Name, DefaultName(r.Dir)), r.Name != "")
		o.SkipInclude = true
		o.SkipNormalization = !isMain
		b := &baseLoader{reader: r, dir: d.WorkingDir}
		o.ResourceLoaders = []loader.ResourceLoader{b}
		o.Listeners = []loader.Listener{func(_ string, extends mapping) { b.announced = extends["file"] != nil }}
	}
	var included []types.ConfigFile
	own, err := loader.LoadModelWithContext(ctx, d, common, func(o *loader.Options) {
		o.SkipExtends = true
		o.SkipNormalization = true
		o.SkipDefaultValues = true
		o.ResolvePaths = false
	})
	var includes []types.IncludeConfig
	if err := cmp.Or(err, loader.Transform(own["include"], &includes)); err != nil {
		return nil, err
	}
	r.Name = d.Environment[nameVariable]
	for _, p := range includes {
		r.includes++
		if r.includes > maxIncludes || len(p.Path) == 0 {
			return nil, &specfile.Error{Position: r.locate("include"),
				Message: "an entry has no path, or the files include each other", Advice: "correct the paths"}
		}
		at := r.locate("include", p.Path[0])
		for _, paths := range [][]string{p.Path, p.EnvFile} {
			for i, path := range paths {
				paths[i] = specfile.JoinPath(d.WorkingDir, path)
			}
		}
		p.ProjectDirectory = specfile.JoinPath(d.WorkingDir, cmp.Or(p.ProjectDirectory, filepath.Dir(p.Path[0])))
		details, err := r.readProject(p, d.Environment)
		if r.errors.Add(at, err) {
			return nil, errReported
		}
		model, err := r.loadModel(ctx, details, false)
		if err != nil {
			return nil, err
		}
		included = append(included, types.ConfigFile{Filename: r.Relative(p.Path[0]), Config: escape(model).(mapping)})
	}
	d.ConfigFiles = append(included, d.ConfigFiles...)
	model, err := loader.LoadModelWithContext(ctx, d, common)
	delete(model, "include")
	configs, _ := model["configs"].(mapping)
	for config := range maps.Values(configs) {
		if c, _ := config.(mapping); c["content"] != nil { // the value of its variable
			delete(c, "environment")
		}
	}
	return model, err
}

var errReported = errors.New("the mistake is in the list")

// escape returns a copy of a value that a second interpolation turns into the value.
func escape(value any) any {
	switch v := value.(type) {
	case string:
		return strings.ReplaceAll(v, "$", "$$")
	case []any:
		v = slices.Clone(v)
		for i := range v {
			v[i] = escape(v[i])
		}
		return v
	case mapping:
		v = maps.Clone(v)
		for key := range v {
			v[key] = escape(v[key])
		}
		return v
	}
	return value
}

// A baseLoader checks the files that extends names. compose-go announces those in the project's own files. The library makes
// those in other files absolute, but only if no loader accepts the relative path.
type baseLoader struct {
	*reader
	dir       string
	announced bool
}

func (b *baseLoader) Accept(path string) bool { return b.announced || filepath.IsAbs(path) }
func (b *baseLoader) Dir(path string) string  { return filepath.Dir(specfile.JoinPath(b.dir, path)) }

func (b *baseLoader) Load(_ context.Context, path string) (string, error) {
	b.announced = false
	resolved, err := b.machine.Resolve(specfile.JoinPath(b.dir, path))
	if err == nil {
		_, err = b.readDocuments(resolved)
	}
	if err != nil {
		b.errors.Add(b.locateText("extends", filepath.Base(path)), err)
		return "", errReported
	}
	return resolved, nil
}

// loggerMu guards the global logger, to which compose-go writes warnings such as unset variables.
var loggerMu sync.Mutex

// captureWarnings turns the warnings of compose-go into notes, until the result is called.
func (r *reader) captureWarnings() (restore func()) {
	loggerMu.Lock()
	logger := logrus.StandardLogger()
	out := logger.Out
	hooks := logger.ReplaceHooks(logrus.LevelHooks{logrus.WarnLevel: {noteHook{r.Project}}})
	logger.SetOutput(io.Discard)
	return func() {
		logger.SetOutput(out)
		logger.ReplaceHooks(hooks)
		loggerMu.Unlock()
	}
}

type noteHook struct{ *specfile.Project }

func (noteHook) Levels() []logrus.Level { return []logrus.Level{logrus.WarnLevel} }

func (h noteHook) Fire(e *logrus.Entry) error {
	h.Notes = append(h.Notes, strings.TrimSuffix(e.Message, "."))
	return nil
}
