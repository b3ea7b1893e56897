package vmspec

import (
	"fmt"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Parts of specs, in the text format of protobuf.
const (
	digest = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
	file   = `{digest: "` + digest + `" size_bytes: 1000} `
	kernel = `kernel ` + file

	image     = `boot {` + kernel + `} `
	process   = `process {argv: "/bin/sleep"} `
	nixos     = `nixos {} `
	flake     = `flake {store_path: "/nix/store/runner"} `
	container = `image {reference: "web"} `

	qemu        = `hypervisor: HYPERVISOR_QEMU `
	firecracker = `hypervisor: HYPERVISOR_FIRECRACKER `

	mibIn64TiB = 64 << 20
)

func parseText[M proto.Message](t *testing.T, s string) (m M) {
	t.Helper()
	m = m.ProtoReflect().Type().New().Interface().(M)
	if err := prototext.Unmarshal([]byte(expandUnits(s)), m); err != nil {
		t.Fatalf("%.300s: %v", s, err)
	}
	return m
}

var withUnit = regexp.MustCompile(`: (\d+)(MiB|ms)\b`)

// expandUnits rewrites values such as 512MiB and 1500ms, which the text format lacks.
func expandUnits(s string) string {
	return withUnit.ReplaceAllStringFunc(s, func(value string) string {
		parts := withUnit.FindStringSubmatch(value)
		n, _ := strconv.ParseUint(parts[1], 10, 64)
		if parts[2] == "MiB" {
			return fmt.Sprint(": ", n<<20)
		}
		return fmt.Sprintf(" {seconds: %d nanos: %d}", n/1000, n%1000*1e6)
	})
}

var parseSpec = parseText[*blixardv1.VMSpec]

// repeatItem returns n copies of item, with the numbers 1 to n in place of #.
func repeatItem(n int, item string) string {
	var b strings.Builder
	for i := range n {
		b.WriteString(strings.ReplaceAll(item, "#", strconv.Itoa(i+1)) + " ")
	}
	return b.String()
}

func textOfSize(n int) string { return strings.Repeat("x", n) }

// form is a valid message with a gap. The methods fill the gap, and compare the whole error.
type form struct {
	t        *testing.T
	field    string // that errors must name
	layout   string // has one verb of package fmt
	validate func(string) *logv1.Error
}

func newForm[M proto.Message](t *testing.T, field string, validate func(M) *logv1.Error) form {
	return form{t, field, "%s", func(s string) *logv1.Error { return validate(parseText[M](t, s)) }}
}

// vmForm returns a form for a field below "spec".
func vmForm(t *testing.T, field, layout string) form {
	return newForm(t, "spec", func(s *blixardv1.VMSpec) *logv1.Error { return ValidateVM("web", s) }).subForm(field, layout)
}

// subForm appends to the field, and fills the gap with a layout that has a gap itself.
func (f form) subForm(field, layout string) form {
	f.field = f.field + field
	f.layout = fmt.Sprintf(f.layout, layout)
	return f
}

// atField returns the same form for errors that name a field below.
func (f form) atField(field string) form {
	f.field += field
	return f
}

func (f form) wantResult(value any, want *logv1.Error) {
	s := fmt.Sprintf(f.layout, value)
	if got := f.validate(s); !proto.Equal(got, want) {
		f.t.Helper()
		f.t.Errorf("%.400s\n got %v\nwant %v", s, got, want)
	}
}

func (f form) wantValid(values ...any) {
	f.t.Helper()
	for _, v := range values {
		f.wantResult(v, nil)
	}
}

func (f form) wantError(value any, reason *text.Template, args ...any) {
	f.t.Helper()
	f.wantResult(value, text.Invalid(f.field, reason, args...))
}

// wantInvalid requires for each value an error that shows it.
func (f form) wantInvalid(reason *text.Template, values ...any) {
	f.t.Helper()
	for _, v := range values {
		f.wantError(v, reason, v)
	}
}

// wantRange checks both sides of both limits. Zero is left out, because it often selects a default.
func (f form) wantRange(reason *text.Template, low, high int64) {
	f.t.Helper()
	if reason == text.DurationOutOfRange {
		f.wantValid(max(low, 1), high)
		f.wantError(0, text.DurationZero)
	} else {
		f.wantValid(low, high)
	}
	reject := func(n int64) {
		f.t.Helper()
		if reason == text.DurationOutOfRange {
			f.wantError(n, reason, text.Millis(n), text.Millis(low), text.Millis(high))
		} else {
			f.wantError(n, reason, n, low, high)
		}
	}
	reject(high + 1)
	if low < 0 || low > 1 {
		reject(low - 1)
	}
	if low > 1 {
		reject(1)
	}
}

// wantPositive checks a number that has no default.
func (f form) wantPositive(reason *text.Template, high int64) {
	f.t.Helper()
	f.wantRange(reason, 1, high)
	f.wantError(0, reason, 0, 1, high)
}

// wantAtMost checks the length of a list. See repeatItem.
func (f form) wantAtMost(n int, item string) {
	f.t.Helper()
	f.wantValid(repeatItem(1, item), repeatItem(n, item))
	f.wantError(repeatItem(n+1, item), text.TooMany, n+1, n)
}

// edgeRunes has all punctuation, and the ends of the other classes of characters.
const edgeRunes = "\x00\n\x1f !\"#$%&'()*+,-./09:;<=>?@AFGZ[\\]^_`afgz{|}~\x7fä\uFFFD"

// wantSyntax requires that exactly the strings with the pattern and at most maxLen bytes are valid.
// The inputs are variants of a valid sample: shortened, lengthened, and with another character.
func (f form) wantSyntax(reason *text.Template, pattern string, maxLen int, sample string) {
	f.t.Helper()
	f.wantValid(sample)
	var values []string
	for _, n := range []int{maxLen, maxLen + 1} {
		values = append(values, sample[:1]+strings.Repeat(sample[1:2], n-len(sample))+sample[1:])
	}
	for i := range sample {
		values = append(values, sample[:i], sample[i:])
	}
	for _, r := range edgeRunes {
		for _, i := range []int{0, 1, len(sample) - 1} {
			values = append(values, sample[:i]+string(r)+sample[i+1:])
		}
	}
	valid := regexp.MustCompile(`\A(?s:` + pattern + `)\z`)
	for _, v := range values {
		if len(v) <= maxLen && valid.MatchString(v) {
			f.wantValid(v)
		} else {
			f.wantInvalid(reason, v)
		}
	}
}

// wantArtifact checks a gap for an artifact.
func (f form) wantArtifact() {
	f.t.Helper()
	f.wantValid(file)
	f.atField(".digest").wantError(`{digest: "../x" size_bytes: 1}`, text.DigestInvalid, "../x")
	f.atField(".size_bytes").wantError(fileOfSize(0), text.ArtifactEmpty)
}

func fileOfSize(n uint64) string { return fmt.Sprintf(`{digest: %q size_bytes: %d} `, digest, n) }

func wantEqual[T any](t *testing.T, got, want T) {
	t.Helper()
	if m, ok := any(got).(proto.Message); ok && proto.Equal(m, any(want).(proto.Message)) {
		return
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
