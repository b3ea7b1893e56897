// Package nixsyntax checks the syntax of the inline NixOS modules of a spec.
//
// A syntax error in an inline module should reach the user at once, not in a later build log. So a
// server with Nix parses the modules before it accepts a spec. Parsing evaluates nothing, imports
// nothing, and does not touch the store.
package nixsyntax

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/blixard/blixard/nixflake"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/vmm/durable"
)

// Parser checks the syntax of modules with a real Nix.
type Parser struct {
	program string        // nix-instantiate
	Slots   chan struct{} // limits concurrent runs
	log     *slog.Logger
}

// The limits of one run of Nix.
const (
	parseTime      = 30 * time.Second
	parseCPU       = 10 // seconds
	parseMemoryKiB = 2 << 20
	parseOutput    = 16 << 10 // bytes of standard error that are kept
)

const (
	maxConcurrentRuns = 2
	maxSourceRunes    = 120 // of the line that an Error quotes
)

// FindParser returns a Parser for the nix-instantiate next to nix, or in PATH if nix is empty.
// FindParser returns nil if that program is missing.
func FindParser(nix string, log *slog.Logger) *Parser {
	program := "nix-instantiate"
	if nix != "" {
		program = filepath.Join(filepath.Dir(nix), program)
	}
	program, err := exec.LookPath(program)
	if err != nil {
		return nil
	}
	return &Parser{program: program, Slots: make(chan struct{}, maxConcurrentRuns), log: log}
}

// An Error is a syntax error that Nix has found in one module.
type Error struct {
	file         string // as in nixflake.File
	line, column string
	message      string
	source       string // the text of the line
}

func (e *Error) Error() string {
	s := e.message
	if e.line != "" {
		s = fmt.Sprintf("line %s, column %s: %s", e.line, e.column, s)
	}
	if e.source != "" {
		s += ": " + e.source
	}
	return s
}

// Parse parses modules. An *Error means that a module is invalid; any other error means that
// the check failed.
func (p *Parser) Parse(ctx context.Context, modules []nixflake.File) error {
	if len(modules) == 0 {
		return nil
	}

	select {
	case p.Slots <- struct{}{}:
		defer func() { <-p.Slots }()
	case <-ctx.Done():
		return ctx.Err()
	}

	dir, err := os.MkdirTemp("", "blixard-parse-")
	if err != nil {
		return fmt.Errorf("create a directory for the modules: %w", err)
	}
	defer func() { _ = os.RemoveAll(dir) }()

	// Nix may report the real path of a file, and the temporary directory of macOS is below a link.
	dir, err = filepath.EvalSymlinks(dir)
	if err != nil {
		return fmt.Errorf("resolve the directory of the modules: %w", err)
	}

	var paths []string
	for _, module := range modules {
		path := filepath.Join(dir, filepath.FromSlash(module.Path))
		if err := durable.WriteFileWithParents(path, []byte(module.Text), 0o600); err != nil {
			return fmt.Errorf("write a module for Nix: %w", err)
		}
		paths = append(paths, path)
	}
	return p.parseFiles(ctx, dir, paths, modules[0].Path)
}

// parseFiles runs Nix on files below dir. An Error without a position names firstModule.
func (p *Parser) parseFiles(ctx context.Context, dir string, paths []string, firstModule string) error {
	limited, cancel := context.WithTimeout(ctx, parseTime)
	defer cancel()
	cmd := p.command(limited, dir, paths)
	stderr := &head{limit: parseOutput}
	cmd.Stderr = stderr

	err := cmd.Run()
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err == nil:
		return nil
	case limited.Err() != nil: // a slow machine: an expensive module would hit the CPU limit first
		return fmt.Errorf("%s did not respond within %s", p.program, parseTime)
	}

	if syntaxErr := readSyntaxError(stderr.String(), dir); syntaxErr != nil {
		return syntaxErr
	}

	// A resource limit or a stack overflow ends Nix with a signal.
	if state := cmd.ProcessState; state != nil && !state.Exited() {
		message := fmt.Sprintf("Nix could not parse the inline modules within %d s of CPU and %d GiB of memory (%s)",
			parseCPU, parseMemoryKiB>>20, state)
		return &Error{file: firstModule, message: message}
	}
	return fmt.Errorf("%s: %w: %s", p.program, err, strings.TrimSpace(stderr.String()))
}

// command returns a command that parses files within the limits, without the store and the configuration of this machine.
func (p *Parser) command(ctx context.Context, dir string, paths []string) *exec.Cmd {
	script := fmt.Sprintf(`ulimit -t %d; ulimit -v %d; ulimit -c 0; exec "$@"`, parseCPU, parseMemoryKiB)
	args := append([]string{"-c", script, "sh", p.program, "--parse"}, paths...)

	cmd := exec.CommandContext(ctx, "/bin/sh", args...)
	cmd.Dir = dir
	cmd.Env = []string{
		"PATH=" + os.Getenv("PATH"),
		"HOME=" + dir,
		"NIX_CONF_DIR=" + dir,
		"NIX_USER_CONF_FILES=",
		"NIX_STATE_DIR=" + dir,
		"NIX_CONFIG=store = dummy://\nsubstituters =\n",
		"LC_ALL=C.UTF-8",
		"GC_INITIAL_HEAP_SIZE=32M", // Determinate Nix would reserve half of the free memory, besides 1 GiB for names
	}
	cmd.WaitDelay = time.Second
	return cmd
}

// errorPosition matches the file, line and column in an error of Nix.
var errorPosition = regexp.MustCompile(`(?m)^ *at (/.*):([0-9]+):([0-9]+):$`)

// readSyntaxError parses the output of Nix, and returns nil unless the error is in a file below dir.
func readSyntaxError(output, dir string) *Error {
	_, report, found := strings.Cut(output, "error:")
	position := errorPosition.FindStringSubmatch(report) // the warnings of Lix have positions, too
	if !found || position == nil {
		return nil
	}
	path := position[1]
	line := position[2]
	column := position[3]

	file, err := filepath.Rel(dir, path)
	if err != nil || !filepath.IsLocal(file) {
		return nil
	}

	// The message may name a second position, whose temporary path means nothing to the user.
	message, _, _ := strings.Cut(report, "\n")
	message = strings.ReplaceAll(message, path+":", "line ")
	return &Error{
		file:    filepath.ToSlash(file),
		line:    line,
		column:  column,
		message: strings.TrimSpace(message),
		source:  quotedSource(report, line),
	}
}

// quotedSource returns the text of a line that a report of Nix quotes as "NUMBER| TEXT", or "".
func quotedSource(report, lineNumber string) string {
	for quote := range strings.SplitSeq(report, "\n") {
		number, text, ok := strings.Cut(quote, "| ")
		if ok && strings.TrimSpace(number) == lineNumber {
			return shorten(strings.TrimSpace(text), maxSourceRunes)
		}
	}
	return ""
}

// shorten limits a text to the given number of runes, and marks a cut with an ellipsis.
func shorten(s string, most int) string {
	if r := []rune(s); len(r) > most {
		return string(r[:most-1]) + "…"
	}
	return s
}

// Check implements rpc.Config.CheckVM, and rejects a spec only for a syntax error. If Nix itself
// fails, the spec is accepted.
func (p *Parser) Check(ctx context.Context, spec *blixardv1.VMSpec) error {
	if spec.GetNixos() == nil {
		return nil
	}

	err := p.parseSpec(ctx, spec)
	if syntaxErr, ok := errors.AsType[*Error](err); ok {
		return &apierr.Refusal{Detail: syntaxErr.Refusal()}
	}
	if err != nil && ctx.Err() == nil {
		p.log.Warn("inline modules are accepted without a syntax check", "error", err)
		return nil
	}
	return err
}

// parseSpec parses the inline modules of a spec. The other files of its flake are not parsed, so any names and pins will do.
func (p *Parser) parseSpec(ctx context.Context, spec *blixardv1.VMSpec) error {
	files, err := nixflake.Render("", nixflake.VM{Name: "vm", UID: "vm", Spec: spec}, nixflake.Pins{Modules: "path:/none"})
	if err != nil {
		return err
	}
	return p.Parse(ctx, nixflake.InlineModules(files))
}

// Refusal converts e to an API error that names the field of the module.
func (e *Error) Refusal() *logv1.Error {
	detail := &logv1.Error{
		Code:    logv1.ErrorCode_ERROR_CODE_INVALID,
		Field:   "spec.nixos.modules",
		Message: e.Error(),
		Advice:  "correct the module; line 1 is its first line",
	}

	var index int
	if _, err := fmt.Sscanf(e.file, "modules/%d-inline.nix", &index); err == nil && e.line != "" {
		detail.Field = fmt.Sprintf("spec.nixos.modules[%d].inline", index)
	}
	return detail
}

// head keeps the first bytes that are written to it.
type head struct {
	kept  []byte
	limit int
}

func (h *head) Write(b []byte) (int, error) {
	room := h.limit - len(h.kept)
	h.kept = append(h.kept, b[:min(len(b), room)]...)
	return len(b), nil
}

func (h *head) String() string { return string(h.kept) }
