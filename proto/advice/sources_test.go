package advice_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// place stands for a value in the text of an expression.
const place = "\x00"

var (
	// commandInText matches a command in quotes, a command that reaches the end of its clause, and a flag that is advised.
	commandInText = regexp.MustCompile(`(^|[ (])'[a-z][^']*'|(^|[:,] |or |\(|\n|  )(sudo|blixard|mkdir|chmod|chown|rm|mv|nix|git) [^;,\n]*|` +
		`(\b(add|use|pass|command with|serve)|;) --?[a-z-]+[ =][^ ]+`)
	verb = regexp.MustCompile(`%[-+# 0-9.]*(\[(\d)\])?[a-zA-Z%]`)

	// safeValue matches the source of a value that may stand in a command: a result of this package, words or flags
	// that are quoted already, or a value whose name says that it is validated or generated.
	safeValue = regexp.MustCompile(`^advice\.|(?i)(words|flags|name|nameof|fingerprint|backupid|\b(vm|node|getnode|host|volume|project|service|id|uid|wholevm|ingressproject))(\([^,]*\))?$`)
)

// exempt has the files whose values need no quotes, with the reason.
var exempt = map[string]string{
	"cmd/blixard/cli/guesses.go":         "the values are commands of the grammar",
	"cmd/blixard/cli/version.go":         "the text is not a command",
	"nixflake/identity.go":               "the text is hashed",
	"rpc/backup/restic/process_linux.go": "the text names a command that Blixard has run",
	"rpc/mtls/endorsement.go":            "the text is hashed",
	"rpc/mtls/ticket.go":                 "the text is hashed",
	"rpc/resource/firewall.go":           "the values are numbers, and names that core/network has checked",
	"vmm/distro/distro.go":               "the values are constants",
}

// A value in a command must be quoted, unless it is a validated name. Package core/text tests its templates itself.
func TestSourcesQuoteTheValuesInCommands(t *testing.T) {
	const root = "../.."
	skipped := []string{"e2e", "labtest", "torture", "blixard-sim", "testdata", "fakevmm", "backuptest", "blixard-testguest", "netnstest"}

	files := token.NewFileSet()
	visit := func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if slices.Contains(skipped, entry.Name()) {
			return fs.SkipDir
		}
		if !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") || exempt[strings.TrimPrefix(path, root+"/")] != "" {
			return nil
		}

		file, err := parser.ParseFile(files, path, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for _, value := range unquotedValues(file) {
			t.Errorf("%s: pass %s through advice.Word", files.Position(value.Pos()), types.ExprString(value))
		}
		return nil
	}
	for _, dir := range []string{"cmd", "core", "nixflake", "rpc", "vmm"} {
		if err := filepath.WalkDir(filepath.Join(root, dir), visit); err != nil {
			t.Fatal(err)
		}
	}
}

func TestUnquotedValuesAreFound(t *testing.T) {
	for source, want := range map[string]int{
		`"run 'blixard cp " + path + " .' now"`:              1,
		`fmt.Sprintf("%s: run 'touch %[1]s/%s'", dir, file)`: 2,
		`"add --allow-path " + path`:                         1,
		`"blixard image pull " + reference`:                  1,
		`fmt.Sprintf("run 'blixard cp %q .'", path)`:         1,
		`"run 'blixard cp " + advice.Word(path) + " .'"`:     0,
		`"run 'blixard vm get " + vm.Name + "' for " + path`: 0,
		`fmt.Sprintf("add --copies %d for %s", count, path)`: 0,
	} {
		expression, err := parser.ParseExpr(source)
		if err != nil {
			t.Fatal(err)
		}
		if got := len(unquotedValues(expression)); got != want {
			t.Errorf("%s has %d unquoted values, want %d", source, got, want)
		}
	}
}

// unquotedValues returns the values that concatenations and formats put into commands, except for the safe ones.
func unquotedValues(root ast.Node) (found []ast.Expr) {
	ast.Inspect(root, func(node ast.Node) bool {
		var text string
		var values []ast.Expr
		switch node := node.(type) {
		case *ast.BinaryExpr:
			text, values = concatenated(node)
		case *ast.CallExpr:
			text, values = formatted(node)
		}

		for _, span := range commandInText.FindAllStringIndex(text, -1) {
			first := strings.Count(text[:span[0]], place)
			for _, value := range values[first:strings.Count(text[:span[1]], place)] {
				if !safeValue.MatchString(types.ExprString(value)) && !slices.Contains(found, value) {
					found = append(found, value)
				}
			}
		}
		return true
	})
	return found
}

// concatenated returns the text of a sum of strings, with a place for each value that is not a literal.
func concatenated(e ast.Expr) (text string, values []ast.Expr) {
	if sum, ok := e.(*ast.BinaryExpr); ok && sum.Op == token.ADD {
		left, leftValues := concatenated(sum.X)
		right, rightValues := concatenated(sum.Y)
		return left + right, append(leftValues, rightValues...)
	}
	if literal, ok := e.(*ast.BasicLit); ok && literal.Kind == token.STRING {
		text, _ = strconv.Unquote(literal.Value) // the parser has checked it
		return strings.ReplaceAll(text, place, ""), nil
	}
	return place, []ast.Expr{e}
}

// formatted is like concatenated for a call such as Sprintf or Errorf. Numbers get no place.
func formatted(call *ast.CallExpr) (text string, values []ast.Expr) {
	if !strings.HasSuffix(types.ExprString(call.Fun), "f") {
		return "", nil
	}
	for i, argument := range call.Args {
		format, _ := concatenated(argument)
		if !verb.MatchString(format) {
			continue
		}

		next := i + 1
		text = verb.ReplaceAllStringFunc(strings.ReplaceAll(format, place, "X"), func(directive string) string {
			if index, err := strconv.Atoi(verb.FindStringSubmatch(directive)[2]); err == nil {
				next = i + index
			}
			if directive == "%%" || next >= len(call.Args) {
				return ""
			}
			next++
			if !strings.ContainsAny(directive, "sqv") {
				return "0"
			}
			values = append(values, call.Args[next-1])
			return place
		})
		break
	}
	return text, values
}
