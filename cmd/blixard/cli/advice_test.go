package cli

import (
	"bytes"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/clitest"
	"github.com/blixard/blixard/core/cluster"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// Texts that name a command or a flag are compared with the real grammar, so that
// advice stays right when the grammar changes.

func TestWrongAdvice(t *testing.T) {
	root := Grammar().Node
	list := clitest.FindSubcommand(clitest.FindSubcommand(root, "vm"), "list")
	for text, want := range map[string]string{
		"run 'blixard vm explain NAME' to see why":                "",
		"blixard vm get NAME -o wide, or blixard vm explain NAME": "",
		"run 'blixard halt' first":                                "there is no command",
		"blixard help undo":                                       "",
		"blixard vm halt NAME":                                    "there is no command",
		"'blixard vm stop --hard NAME' ends it":                   "has no flag --hard",
		"blixard vm stop NAME, or blixard vm get NAME --hard":     "has no flag --hard",
		"a stale read (--stale) needs no quorum":                  "",
		"blixard run -ix NAME":                                    "has no flag -ix",
		"start it with --stale":                                   "",
		"give --staler":                                           "has no flag --staler",
		"increase --timeout":                                      "",
		"give it more memory (vm update --memory)":                "",
		"give it more memory (vm update --memories)":              "has no flag --memories",
	} {
		got := strings.Join(clitest.WrongAdvice(root, list, text), "; ")
		if (want == "") != (got == "") || !strings.Contains(got, want) {
			t.Errorf("%s: %q, want %q", text, got, want)
		}
	}
}

// A missing file is reported as that, also where no server answers.
func TestMissingFileIsNamed(t *testing.T) {
	for kernel, want := range map[string]int{"/nope": failure.ExitNotFound, "./nope": failure.ExitNotFound, "nope": failure.ExitError} {
		var out, errs bytes.Buffer
		code := Run(t.Context(), []string{"vm", "create", "web", "--kernel", kernel, "--server", "127.0.0.1:1", "--timeout", "2s"}, nil, &out, &errs)
		if code != want || !strings.Contains(errs.String(), "no such file: ") || !strings.Contains(errs.String(), "nope") {
			t.Errorf("--kernel %s: exit code %d, %s", kernel, code, &errs)
		}
	}
}

// textOf returns the text of an expression of strings, with NAME for what isn't constant.
func textOf(e ast.Expr) (string, bool) {
	switch e := e.(type) {
	case *ast.BasicLit:
		s, err := strconv.Unquote(e.Value)
		return verb.ReplaceAllString(s, "NAME"), err == nil && e.Kind == token.STRING
	case *ast.BinaryExpr:
		x, okX := textOf(e.X)
		y, okY := textOf(e.Y)
		if (!okX && !okY) || e.Op != token.ADD {
			return "", false
		}
		if !okX {
			x = "NAME"
		}
		if !okY {
			y = "NAME"
		}
		return x + y, true
	}
	return "", false
}

var verb = regexp.MustCompile(`%[-+#0-9.]*[a-zA-Z]`)

// notCommand matches the program's name in a sentence, and at the start of a signed text.
var notCommand = regexp.MustCompile(`blixard (again|does|from|endorsement|ticket)\b`)

// The test scans the string literals of the source code for commands and flags.
func TestAdviceNamesRealCommands(t *testing.T) {
	root := Grammar().Node
	texts := 0
	check := func(path string) {
		files := token.NewFileSet()
		f, err := parser.ParseFile(files, path, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(f, func(n ast.Node) bool {
			e, ok := n.(ast.Expr)
			if !ok {
				return true
			}
			text, ok := textOf(e)
			if !ok || text == cluster.BackupMagic || notCommand.MatchString(text) { // these only look like commands
				return true
			}
			if strings.Contains(text, " ") && !strings.HasPrefix(text, "--why=") && (strings.Contains(text, "blixard ") || strings.Contains(text, "--")) {
				texts++
				for _, wrong := range clitest.WrongAdvice(root, nil, text) {
					t.Errorf("%s: %s: %q", files.Position(n.Pos()), wrong, text)
				}
			}
			return false
		})
	}
	for _, dir := range []string{"..", "../../../core", "../../../rpc", "../../../vmm/plan.go", "../../../nixflake", "../../../proto/advice"} {
		err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
			if path == "../e2e" { // the harness has the command lines of other programs
				return fs.SkipDir
			}
			if err == nil && strings.HasSuffix(path, ".go") && !strings.HasSuffix(path, "_test.go") {
				check(path)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if texts < 50 {
		t.Errorf("only %d texts name a command or a flag", texts)
	}
}
