package cli

import (
	"bytes"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// Texts that name a command or a flag are compared with the real grammar, so that
// advice stays right when the grammar changes.

// loadGrammar returns the grammar of the command line.
func loadGrammar(t testing.TB) *kong.Application {
	t.Helper()
	k := newParser(new(rootCmd))
	return k.Model
}

func findSubcommand(n *kong.Node, name string) *kong.Node {
	for _, c := range n.Children {
		if c.Name == name || slices.Contains(c.Aliases, name) {
			return c
		}
	}
	return nil
}

// hasFlag reports whether a command accepts a flag: its own, or one of all commands.
func hasFlag(n *kong.Node, flag string) bool {
	if len(flag) > 2 && flag[1] != '-' { // such as -it
		return hasFlag(n, flag[:2]) && hasFlag(n, "-"+flag[2:])
	}
	for _, group := range n.AllFlags(false) {
		for _, f := range group {
			names := append([]string{"--" + f.Name, "-" + string(f.Short)}, "--no-"+f.Name)
			if slices.Contains(names, flag) {
				return true
			}
		}
	}
	return false
}

// anyHasFlag reports whether any command accepts a flag.
func anyHasFlag(n *kong.Node, flag string) bool {
	return hasFlag(n, flag) || slices.ContainsFunc(n.Children, func(c *kong.Node) bool { return anyHasFlag(c, flag) })
}

var (
	flagWord            = regexp.MustCompile(`^--?[a-z][a-z0-9-]*`)
	trailingPunctuation = regexp.MustCompile(`[,;:.)'"]+$`)
)

// wrongAdvice lists the commands and flags in a text that don't exist. A flag without a command
// before it must belong to ran, or to any command if ran is nil.
func wrongAdvice(root, ran *kong.Node, text string) (wrong []string) {
	words := strings.Fields(text)
	for i := 0; i < len(words); i++ {
		word := strings.TrimLeft(words[i], `'"(`)
		n := root
		if word == "blixard" {
			if i++; i == len(words) {
				return wrong
			}
		}
		from := i
		for ; i < len(words); i++ { // the words that name a command
			word = words[i]
			if i == from {
				word = strings.TrimLeft(word, `'"(`)
			}
			c := findSubcommand(n, trailingPunctuation.ReplaceAllString(word, ""))
			if c == nil || n == root && slices.Contains([]string{"run", "start", "stop"}, c.Name) && (i == 0 || !strings.HasSuffix(words[i-1], "blixard")) { // ordinary verbs
				break
			}
			n = c
			if trailingPunctuation.MatchString(word) {
				break
			}
		}
		named := n != root && len(n.Children) == 0
		if from > 0 && strings.TrimLeft(words[from-1], `'"(`) == "blixard" && n != root && !named && i < len(words) && !trailingPunctuation.MatchString(words[i-1]) && !strings.HasPrefix(words[i], "-") {
			wrong = append(wrong, fmt.Sprintf("there is no command %q", n.FullPath()+" "+words[i]))
		}
		for ; i < len(words); i++ { // its flags and arguments
			word = strings.TrimLeft(words[i], `'"(`)
			if word == "blixard" && named {
				i--
				break
			}
			if word == "--" { // the rest is another program's
				for i < len(words)-1 && !trailingPunctuation.MatchString(words[i]) {
					i++
				}
				break
			}
			if flag := flagWord.FindString(word); flag != "" && (named || strings.HasPrefix(flag, "--")) {
				switch {
				case named && !hasFlag(n, flag):
					wrong = append(wrong, fmt.Sprintf("%s has no flag %s", n.FullPath(), flag))
				case !named && ran != nil && !hasFlag(ran, flag):
					wrong = append(wrong, fmt.Sprintf("%s has no flag %s", ran.FullPath(), flag))
				case !named && !anyHasFlag(root, flag):
					wrong = append(wrong, fmt.Sprintf("no command has a flag %s", flag))
				}
			}
			if !named || trailingPunctuation.MatchString(words[i]) {
				break
			}
		}
	}
	return wrong
}

func TestWrongAdvice(t *testing.T) {
	root := loadGrammar(t).Node
	list := findSubcommand(findSubcommand(root, "vm"), "list")
	for text, want := range map[string]string{
		"run 'blixard vm explain NAME' to see why":                "",
		"blixard vm get NAME -o wide, or blixard vm explain NAME": "",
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
		got := strings.Join(wrongAdvice(root, list, text), "; ")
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
		if !okX && !okY || e.Op != token.ADD {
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

// The test scans the string literals of the source code for commands and flags.
func TestAdviceNamesRealCommands(t *testing.T) {
	root := loadGrammar(t).Node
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
			if !ok {
				return true
			}
			if strings.Contains(text, " ") && !strings.HasPrefix(text, "--why=") && (strings.Contains(text, "blixard ") || strings.Contains(text, "--")) {
				texts++
				for _, wrong := range wrongAdvice(root, nil, text) {
					t.Errorf("%s: %s: %q", files.Position(n.Pos()), wrong, text)
				}
			}
			return false
		})
	}
	for _, dir := range []string{"..", "../../../core", "../../../rpc", "../../../vmm/plan.go", "../../../nixflake"} {
		err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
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
