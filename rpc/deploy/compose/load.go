// Package compose reads compose files into a [specfile.Project].
//
// compose-go interpolates, merges and validates the files. This package adds three rules:
//   - Each key is converted, reported as having no effect, or refused: see [Keys].
//   - A file may come from a stranger, so each local path passes a [specfile.Machine] before it is read.
//   - The work is limited, and not only the size of the files: see limits.go.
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
	"regexp"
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
	Services []string // their profiles are selected too
}

type mapping = map[string]any

// A reader converts one project, and collects all its mistakes.
type reader struct {
	*specfile.Project
	machine   specfile.Machine
	mainFiles []string
	model     *types.Project
	documents []document
	malformed map[string]error // the syntax errors of files, by their relative paths
	includes  int
	expansion expansion
	contents  map[contentSource][]byte // of secrets and configs, which many services may share
	errors    specfile.Errors
}

func newReader(m specfile.Machine, dir string) *reader {
	return &reader{
		Project:   &specfile.Project{Dir: dir},
		machine:   m,
		malformed: map[string]error{},
		expansion: expansion{sizes: map[place]int{}},
		contents:  map[contentSource][]byte{},
	}
}

// Load returns the project that compose files describe. The error is [specfile.Errors].
func Load(ctx context.Context, m specfile.Machine, o Options) (*specfile.Project, error) {
	r := newReader(m, filepath.Dir(o.Files[0]))
	r.mainFiles = o.Files
	restoreLogger := r.captureWarnings()
	defer restoreLogger()

	if err := r.loadProject(ctx, o); err != nil {
		r.addLoadError(r.Relative(o.Files[0]), err)
	} else {
		r.convertProject()
	}

	r.Sort()
	slices.Sort(r.Notes)
	r.Notes = slices.Compact(r.Notes)
	return r.Project, r.errors.Err()
}

// DefaultName returns the name of a project in a directory.
func DefaultName(dir string) string { return loader.NormalizeProjectName(filepath.Base(dir)) }

func (r *reader) loadProject(ctx context.Context, o Options) (err error) {
	defer func() {
		switch p := recover().(type) {
		case nil:
		case *specfile.Error: // see loaderOptions
			err = p
		default: // compose-go asserts the types of some values before it validates them
			err = fmt.Errorf("a value has the wrong type: %v", p)
		}
	}()

	files := types.IncludeConfig{Path: o.Files, EnvFile: o.EnvFiles, ProjectDirectory: r.Dir}
	details, err := r.readProject(files, r.machine.Environ())
	if err != nil {
		return err
	}

	env := details.Environment
	if len(o.Profiles) == 0 {
		o.Profiles = strings.Fields(strings.ReplaceAll(env["COMPOSE_PROFILES"], ",", " "))
	}
	r.Name = cmp.Or(o.Name, env[nameVariable])

	model, err := r.loadModel(ctx, details, mainProject)
	if err != nil {
		return err
	}

	// toProject changes the model, so the keys as they were written are checked in a copy.
	written := escapedCopy(model)

	profiles := slices.Concat(o.Profiles, profilesOf(model, o.Services))
	options := &loader.Options{Profiles: profiles, SkipResolveEnvironment: true, SkipResolveLabels: true}
	const isExplicitName = true
	options.SetProjectName(r.Name, isExplicitName)
	r.model, err = toProject(model, options, details)
	if err != nil {
		return err
	}
	r.Inactive = r.model.DisabledServiceNames()
	r.convertInactive()
	r.model = r.model.WithoutUnnecessaryResources()

	// The keys of inactive services are not checked.
	for _, name := range r.Inactive {
		delete(written["services"].(mapping), name)
	}
	r.checkKeys(written, "", nil)
	return nil
}

// profilesOf returns the profiles of some services, which need not exist.
func profilesOf(model mapping, names []string) (profiles []string) {
	services, _ := model["services"].(mapping)
	for _, name := range names {
		service, _ := services[name].(mapping)
		list, _ := service["profiles"].([]any)
		for _, profile := range list {
			profiles = append(profiles, fmt.Sprint(profile))
		}
	}
	return profiles
}

// escapedCopy returns a model that shares no list or mapping with the original. Each $ in its strings is doubled.
func escapedCopy(model mapping) mapping { return escape(model).(mapping) }

const nameVariable = "COMPOSE_PROJECT_NAME"

// readProject reads the files of a project. The variables of env take precedence over those of its files.
func (r *reader) readProject(files types.IncludeConfig, env types.Mapping) (types.ConfigDetails, error) {
	envFiles := files.EnvFile
	if len(envFiles) == 0 {
		envFiles = r.defaultEnvFiles(files.ProjectDirectory)
	}
	variables := map[string]string{}
	for _, path := range envFiles {
		if err := r.readVariables(types.EnvFile{Path: path}, variables, env); err != nil {
			return types.ConfigDetails{}, err
		}
	}

	details := types.ConfigDetails{WorkingDir: files.ProjectDirectory, Environment: env.Clone().Merge(variables)}
	for _, path := range files.Path {
		content, err := r.readDocuments(path, details.Environment)
		if err != nil {
			return types.ConfigDetails{}, err
		}
		file := types.ConfigFile{Filename: r.Relative(path), Content: append(slices.Clip(content), '\n')}
		details.ConfigFiles = append(details.ConfigFiles, file)
	}
	return details, nil
}

// defaultEnvFiles returns the .env of a directory, unless it is missing or a directory. After any other error the file
// is returned too, so that reading it reports the error.
func (r *reader) defaultEnvFiles(dir string) []string {
	path := filepath.Join(dir, ".env")
	info, err := r.machine.Stat(path)
	isDir := err == nil && info.IsDir()
	if isDir || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return []string{path}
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
	const isMain = false
	r.AddSource(file.Path, content, isMain)

	if err := r.expansion.addVariableFile(string(content)); err != nil {
		return inFile(r.Relative(file.Path), err)
	}
	if file.Format != "raw" {
		return r.parseVariables(file, content, others, env)
	}

	// In the raw format a value is taken literally, and a name without one gets its value from env.
	for line := range strings.Lines(string(content)) {
		line = strings.TrimLeft(line, " \t")
		line = strings.TrimRight(line, "\r\n")
		name, value, ok := strings.Cut(line, "=")
		if !ok {
			value, ok = env[name]
		}
		if ok && !strings.HasPrefix(name, "#") {
			others[name] = value
		}
	}
	return nil
}

// parseVariables is readVariables for a file whose values are interpolated.
func (r *reader) parseVariables(file types.EnvFile, content []byte, others, env types.Mapping) error {
	// A lookup can't fail. After the limit is reached, it returns empty values, and the parser ends quickly.
	var limitErr error
	lookUp := func(name string) (string, bool) {
		value, isSet := env[name]
		limitErr = r.expansion.add(len(cmp.Or(value, others[name])))
		if limitErr != nil {
			return "", true
		}
		return value, isSet
	}

	err := dotenv.ParseWithFormat(bytes.NewReader(content), r.Relative(file.Path), others, lookUp, file.Format)
	return cmp.Or(inFile(r.Relative(file.Path), limitErr), withoutQuotedLine(err))
}

var quotedLine = regexp.MustCompile(`(?s)(unterminated quoted value|in variable name|Invalid template).*`)

// withoutQuotedLine returns an error of the parser, which may be nil, without the text that it quotes from a file of
// variables. That is often a password or a line of a key, and the error may end up in the log of a CI job.
func withoutQuotedLine(err error) error {
	if err == nil || !quotedLine.MatchString(err.Error()) {
		return err
	}
	return errors.New(quotedLine.ReplaceAllString(err.Error(), "$1"))
}

// maxIncludes also ends cycles.
const maxIncludes = 100

// projectRole distinguishes the project of the user from those that it includes.
type projectRole int

const (
	mainProject projectRole = iota
	includedProject
)

// loadModel merges the files of a project with those that they include. The library would read the .env files of
// included projects without a hook. So we load these projects, and pass them on as files that the others override.
func (r *reader) loadModel(ctx context.Context, details types.ConfigDetails, role projectRole) (mapping, error) {
	options := r.loaderOptions(details, role)
	includes, err := readIncludes(ctx, details, options)
	if err != nil {
		return nil, err
	}
	r.Name = details.Environment[nameVariable] // the loader has stored the name there

	var included []types.ConfigFile
	for _, include := range includes {
		file, err := r.loadInclude(ctx, details, include)
		if err != nil {
			return nil, err
		}
		included = append(included, file)
	}

	details.ConfigFiles = append(included, details.ConfigFiles...)
	model, err := loader.LoadModelWithContext(ctx, details, options)
	if err != nil {
		return nil, err
	}
	delete(model, "include")

	// The loader has copied the variable of a config into its content.
	configs, _ := model["configs"].(mapping)
	for _, value := range configs {
		if config, _ := value.(mapping); config["content"] != nil {
			delete(config, "environment")
		}
	}
	return model, nil
}

// loaderOptions returns the options with which compose-go loads the files of a project.
func (r *reader) loaderOptions(details types.ConfigDetails, role projectRole) func(*loader.Options) {
	return func(o *loader.Options) {
		isExplicitName := r.Name != ""
		o.SetProjectName(cmp.Or(r.Name, DefaultName(r.Dir)), isExplicitName)
		o.SkipInclude = true
		o.SkipNormalization = role != mainProject

		bases := &baseLoader{reader: r, dir: details.WorkingDir, env: details.Environment, isRead: map[string]bool{}}
		o.ResourceLoaders = []loader.ResourceLoader{bases}
		o.Listeners = []loader.Listener{func(_ string, extends mapping) {
			bases.announced = extends["file"] != nil

			// A listener has no other way to stop the library.
			if err := r.expansion.addExtends(fmt.Sprint(extends["service"]), r.documents, details.Environment); err != nil {
				panic(err)
			}
		}}
	}
}

// readIncludes returns the entries of include in the files of a project.
func readIncludes(ctx context.Context, details types.ConfigDetails, options func(*loader.Options)) ([]types.IncludeConfig, error) {
	model, err := loader.LoadModelWithContext(ctx, details, options, func(o *loader.Options) {
		o.SkipExtends = true
		o.SkipNormalization = true
		o.SkipDefaultValues = true
		o.ResolvePaths = false
	})
	if err != nil {
		return nil, err
	}

	var includes []types.IncludeConfig
	if err := loader.Transform(model["include"], &includes); err != nil {
		return nil, err
	}
	return includes, nil
}

// loadInclude loads an included project, and returns it as one file.
func (r *reader) loadInclude(ctx context.Context, parent types.ConfigDetails, include types.IncludeConfig) (types.ConfigFile, error) {
	r.includes++
	if r.includes > maxIncludes || len(include.Path) == 0 {
		return types.ConfigFile{}, &specfile.Error{
			Position: r.locate("include"),
			Message:  "an entry has no path, or the files include each other",
			Advice:   "correct the paths",
		}
	}
	at := r.locate("include", include.Path[0])

	for i, path := range include.Path {
		include.Path[i] = specfile.JoinPath(parent.WorkingDir, path)
	}
	for i, path := range include.EnvFile {
		include.EnvFile[i] = specfile.JoinPath(parent.WorkingDir, path)
	}
	dir := cmp.Or(include.ProjectDirectory, filepath.Dir(include.Path[0]))
	include.ProjectDirectory = specfile.JoinPath(parent.WorkingDir, dir)

	details, err := r.readProject(include, parent.Environment)
	if r.errors.Add(at, err) {
		return types.ConfigFile{}, errReported
	}
	model, err := r.loadModel(ctx, details, includedProject)
	if err != nil {
		return types.ConfigFile{}, err
	}
	return types.ConfigFile{Filename: r.Relative(include.Path[0]), Config: escapedCopy(model)}, nil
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
	env       types.Mapping
	announced bool
	isRead    map[string]bool // the library also reads each base only once
}

func (b *baseLoader) Accept(path string) bool { return b.announced || filepath.IsAbs(path) }
func (b *baseLoader) Dir(path string) string  { return filepath.Dir(specfile.JoinPath(b.dir, path)) }

func (b *baseLoader) Load(_ context.Context, path string) (string, error) {
	b.announced = false
	resolved, err := b.readBase(path)
	if err != nil {
		b.errors.Add(b.locateText("extends", filepath.Base(path)), err)
		return "", errReported
	}
	return resolved, nil
}

// readBase checks and reads a file that extends names, and returns its path without links.
func (b *baseLoader) readBase(path string) (string, error) {
	resolved, err := b.machine.Resolve(specfile.JoinPath(b.dir, path))
	if err != nil {
		return "", err
	}
	if b.isRead[resolved] {
		return resolved, nil
	}

	if _, err := b.readDocuments(resolved, b.env); err != nil {
		return "", err
	}
	b.isRead[resolved] = true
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
