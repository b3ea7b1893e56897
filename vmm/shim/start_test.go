package shim

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
)

func FuzzStart(f *testing.F) {
	f.Add([]byte(`{"version":1,"instance":{"uid":"u"},"host":{"id":"h","boot":"` + testBoot + `"},"argv":["/bin/vm"]}`))
	f.Add([]byte(`{"version":1`))
	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := DecodeStart(b)
		if err == nil {
			err = s.Validate()
		} else if !errors.Is(err, ErrStart) {
			t.Fatal(err)
		} else {
			err = nil
		}
		if err != nil {
			t.Fatal(err)
		}
	})
}

// startWith returns a valid start.json in which fields are added or replaced.
func startWith(fields string) string {
	return `{"version":1,"instance":{"uid":"u"},"host":{"id":"h","boot":"` + testBoot + `"},"argv":["/bin/vm"],` + fields + `}`
}

func TestStartIsOneCompleteObject(t *testing.T) {
	want := testStart("/a")
	good := string(EncodeLine(want))
	largest := good + strings.Repeat(" ", MaxStart-len(good))
	got, err := DecodeStart([]byte(largest))
	wantEqual(t, err, nil)
	wantEqual(t, got, want)
	for bad, cause := range map[string]string{
		"": "EOF", good[:20]: "unexpected EOF", good + good: "something follows", "null": "version 0", largest + " ": "more than 1048576 bytes",
	} {
		_, err := DecodeStart([]byte(bad))
		wantError(t, err, ErrStart, cause)
	}
}

func TestStartRejectsInvalidFields(t *testing.T) {
	text := func(n int) string { return "/" + strings.Repeat("x", n-1) }
	list := func(n int, item string) []string { return []string{item + strings.Repeat(","+item, n-1)} }
	paths := []string{"/a", text(1024)}
	badPaths := []string{"a", `/a\u0000`, text(1025)}
	const log = `{"file":"/f","pipe":"/p","keep":4096}`
	for _, c := range []struct {
		layout    string
		good, bad []string
		cause     string
	}{
		{`"%s":true`, []string{"pidNamespace"}, []string{"holdIt"}, "json: unknown field"},
		{`"version":%s`, nil, []string{"2"}, "version 2, not 1"},
		{`"instance":{"uid":"%s"}`, []string{text(255)}, []string{"", text(256)}, "instance.uid"},
		{`"host":{"boot":"%s"}`, nil, []string{strings.ToUpper(testBoot)}, "boot id"},
		{`"argv":[%s]`, []string{`"/vm","a"`}, []string{``, `"vm"`, `"/vm","\u0000"`}, "argv"},
		{`"env":["%s"]`, []string{"A=", "A=b=c"}, []string{"A", "=b", `A=\u0000`}, "env"},
		{`"page":"%s"`, paths, badPaths, "page must be an absolute path of at most 1024"},
		{`"dir":"%s"`, paths, badPaths, "dir must"},
		{`"cgroup":"%s"`, paths, badPaths, "cgroup must"},
		{`"console":{"keep":4096,"file":"%s"}`, paths, badPaths, "console"},
		{`"console":{"file":"/f","keep":%s}`, []string{"4096", "1099511627776"}, []string{"4095", "1099511627777"}, "console"},
		{`"console":%s`, nil, []string{log}, "console"},
		{`"logs":[%s]`, list(16, log), list(17, log), "at most 16 logs"},
		{`"logs":[{"file":"/f","keep":4096,"pipe":"%s"}]`, paths, append(badPaths, ""), `log "/f"`},
		{`"steps":{"before":[%s]}`, list(16, `["/a"]`), list(17, `["/a"]`), "steps: at most"},
		{`"steps":{"sidecars":[%s]}`, list(64, `["/a"]`), list(65, `["/a"]`), "steps: at most"},
		{`"steps":{"sockets":[%s]}`, list(64, `"a"`), list(65, `"a"`), "steps: at most"},
		{`"steps":{"seconds":%s}`, []string{"3600"}, []string{"3601"}, "steps: at most"},
		{`"steps":{"before":[["%s"]]}`, paths, badPaths, "steps: argv[0]"},
		{`"steps":{"sidecars":[["%s"]]}`, paths, badPaths, "steps: argv[0]"},
		{`"steps":{"before":[["/a","%s"]]}`, []string{"b"}, []string{`\u0000`}, "steps: argv has a NUL"},
		{`"steps":{%s}`, []string{`"sidecars":[]`}, []string{`"before":[[]]`, `"sidecars":[[]]`}, "steps: the list"},
		{`"steps":{"sockets":["%s"]}`, paths, []string{"", `\u0000`, text(1025)}, "steps: a socket"},
	} {
		t.Run(c.layout, func(t *testing.T) {
			for i, value := range slices.Concat(c.good, c.bad) {
				if _, err := DecodeStart([]byte(startWith(fmt.Sprintf(c.layout, value)))); i < len(c.good) {
					wantEqual(t, err, nil)
				} else {
					wantError(t, err, ErrStart, c.cause)
				}
			}
		})
	}
}
