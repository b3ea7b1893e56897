package eval

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/singleflight"

	"github.com/blixard/blixard/nixflake"
)

// question is the call of a function in modules/user-flake.nix.
type question struct {
	Function string
	Argument map[string]any
}

// session asks a flake questions, several at a time.
type session struct {
	*Flake
	// dir has Blixard's modules, once a question needs Nix.
	dir     string
	modules func() (string, error)
	slots   chan struct{}
	flights singleflight.Group

	mu            sync.Mutex
	running       []string
	asked, solved int
}

func (f *Flake) newSession(ctx context.Context) *session {
	s := &session{Flake: f, slots: make(chan struct{}, max(f.evaluator.Jobs, 1))}
	s.modules = sync.OnceValues(func() (string, error) { return s.writeModules(ctx) })
	return s
}

func (s *session) close() {
	if s.dir != "" {
		_ = os.RemoveAll(s.dir) // the result does not depend on it
	}
}

// writeModules returns a pure Nix expression for a directory with Blixard's modules.
func (s *session) writeModules(ctx context.Context) (_ string, err error) {
	s.dir, err = os.MkdirTemp(s.evaluator.TempDir, "blixard-flake-")
	if err != nil {
		return "", fmt.Errorf("create a directory for Blixard's modules: %w", err)
	}
	realDir, err := filepath.EvalSymlinks(s.dir) // Nix refuses a link in a path, such as /var of macOS
	if err != nil {
		return "", fmt.Errorf("create a directory for Blixard's modules: %w", err)
	}

	ref := nixflake.LocalRef{Scheme: "path", Path: filepath.Join(realDir, "modules")}
	for _, file := range nixflake.Modules {
		path := filepath.Join(ref.Path, file.Path)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			return "", fmt.Errorf("write Blixard's modules: %w", err)
		}
		if err := os.WriteFile(path, []byte(file.Text), 0o600); err != nil {
			return "", fmt.Errorf("write Blixard's modules: %w", err)
		}
	}

	modules, err := s.nix.prefetch(ctx, "reading Blixard's modules", ref.String())
	if err != nil {
		return "", err
	}
	// With the directory in place of the store path, Nix can repair a garbage collection.
	return "builtins.fetchTree " + nixflake.Value(map[string]string{"type": "path", "path": ref.Path, "narHash": modules.Hash}), nil
}

// ask returns the answer of the cache, or else that of Nix. subject names the question for the user.
func ask[T any](ctx context.Context, s *session, subject string, q question) (T, error) {
	var stored T
	if s.cache.get(q, &stored) {
		return stored, nil
	}

	return compute(ctx, s, subject, q, func() (T, error) {
		r, err := askNix[T](ctx, s, subject, q)
		if err == nil && r.IsSameSource {
			s.cache.put(q, r.Value)
		}
		return r.Value, err
	})
}

// compute runs work when a slot is free. Callers with the same question at the same time share one run.
func compute[T any](ctx context.Context, s *session, subject string, q question, work func() (T, error)) (T, error) {
	value, err, _ := s.flights.Do(hashOf(q), func() (any, error) {
		s.updateProgress(func() { s.asked++ })
		select {
		case s.slots <- struct{}{}:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
		defer func() { <-s.slots }()

		s.updateProgress(func() { s.running = append(s.running, subject) })
		defer s.updateProgress(func() {
			i := slices.Index(s.running, subject)
			s.running = slices.Delete(s.running, i, i+1)
			s.solved++
		})
		return work()
	})
	result, _ := value.(T) // nil after an error
	return result, err
}

func (s *session) updateProgress(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()

	change()
	if len(s.running) > 0 {
		s.evaluator.showProgress(fmt.Sprintf("evaluating %s (%d of %d done)", strings.Join(s.running, ", "), s.solved, s.asked))
	}
}

// reply is the result of one process.
type reply[T any] struct {
	Value T
	// IsSameSource means that the process has read the files of the opened version.
	IsSameSource bool
	warnings     []string
}

// askNix evaluates a question. It fails if the flake is no longer the version that was opened.
func askNix[T any](ctx context.Context, s *session, subject string, q question) (r reply[T], _ error) {
	modules, err := s.modules()
	if err != nil {
		return r, err
	}

	// A pure evaluation sees a store path only if it has fetched that path itself. So pathExists also detects a change
	// that is undone before checkUnchanged, as by 'git stash' and 'git stash pop'.
	answer := fmt.Sprintf(`{ value = (import "${%s}/user-flake.nix" outputs).%s %s; isSameSource = builtins.all builtins.pathExists %s; }`,
		modules, q.Function, nixflake.Value(q.Argument), nixflake.Value(s.sources()))
	if s.nix.isLix() {
		answer = "builtins.trace " + nixflake.Value(beginMark) + " " + answer
	}
	stderr := &tail{}
	c := s.flakeCommand("the evaluation of "+subject, "eval", "--json", s.url+"#.", "--apply", "outputs: "+answer)
	c.Stderr = stderr
	if len(s.nixConfig) > 0 {
		c.Env = withoutTrustedSettings(filepath.Join(s.dir, "data"))
	}

	evaluationErr := s.nix.runJSON(ctx, c, &r, "isSameSource")
	if err := s.checkUnchanged(ctx); err != nil { // a change may also be the cause of a failure
		return r, err
	}
	r.warnings = stderr.warnings()
	return r, evaluationErr
}

// withoutTrustedSettings returns the environment that replaces the data directory of Nix by an empty one. That hides
// the user's earlier answers about nixConfig, which no option overrides.
func withoutTrustedSettings(emptyDir string) []string {
	env := []string{"XDG_DATA_HOME=" + emptyDir, "NIX_DATA_HOME=" + filepath.Join(emptyDir, "nix")}
	if store := privateStore(); store != "" {
		env = append(env, "NIX_REMOTE="+store)
	}
	return env
}

// privateStore returns the store that Nix has created in its data directory on a machine without /nix, or "".
func privateStore() string {
	isChosen := os.Getenv("NIX_REMOTE")+os.Getenv("NIX_STORE_DIR")+os.Getenv("NIX_STATE_DIR") != ""
	if isChosen || exists("/nix/var/nix") {
		return ""
	}

	data := filepath.Join(os.Getenv("HOME"), ".local/share/nix")
	if dir := os.Getenv("XDG_DATA_HOME"); dir != "" {
		data = filepath.Join(dir, "nix")
	}
	for _, dir := range []string{os.Getenv("NIX_DATA_HOME"), data} {
		if store := filepath.Join(dir, "root"); dir != "" && exists(store) {
			return store
		}
	}
	return ""
}
