package sheet

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// setAllFields uses reflection, so that a new field of the API fails the test until the sheet has it.
func setAllFields(m protoreflect.Message, value string) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		if f := fields.Get(i); f.Message() != nil {
			setAllFields(m.Mutable(f).Message(), value)
		} else {
			m.Set(f, protoreflect.ValueOfString(value))
		}
	}
}

func FuzzSheetKeepsEachValue(f *testing.F) {
	for _, value := range []string{"s3:https://a/b", " space ", `"quoted"`, "# hash", "two\n# lines\n", "no\nend", "a\n\nb\n", "a\r\n"} {
		f.Add(value)
	}

	f.Fuzz(func(t *testing.T, value string) {
		if value == "" || len(value) > 1000 {
			t.Skip()
		}
		want := &blixardv1.RecoverySheet{}
		setAllFields(want.ProtoReflect(), value)

		fromWindows := byteOrderMark + strings.ReplaceAll(string(Format(want)), "\n", "\r\n")
		for _, text := range [][]byte{Format(want), []byte(fromWindows)} {
			got, err := Parse(text)
			if !Is(text) || !proto.Equal(got, want) {
				t.Errorf("got %v and the error %v from:\n%s", got, err, text)
			}
		}
	})
}

func TestErrorsDoNotShowThePassword(t *testing.T) {
	const head = "cluster: c\ntarget: /backups\n"
	for rest, want := range map[string]string{
		"":                               "the sheet has no password",
		"hunter2":                        "line 3 of the sheet: the line does not begin with a known name and a colon",
		`password: "hunter2`:             "line 3 of the sheet: the password is not quoted correctly",
		"password: a\npassword: hunter2": "line 4 of the sheet: the password is given twice",
	} {
		if _, err := Parse([]byte(head + rest)); err == nil || err.Error() != want {
			t.Errorf("%q: got the error %v, want %q", rest, err, want)
		}
	}
}

func TestSheetIsRecognisedAmongOtherFiles(t *testing.T) {
	const id = "8b9191a5cfca00abc034a4bdfb39f9ad"
	content := &blixardv1.RecoverySheet{ClusterId: id, Target: "/backups", Credentials: &blixardv1.BackupCredentials{Password: "p"}}
	written := string(Format(content))

	for _, c := range []struct {
		name, text string
		want       bool
	}{
		{"as written", written, true},
		{"saved on Windows", byteOrderMark + strings.ReplaceAll(written, "\n", "\r\n"), true},
		{"pasted into notes", "My notes\n\n" + written + "more notes", true},
		{"typed from paper", "cluster: " + id + "\ntarget: /backups\npassword: p\n", true},
		{"as JSON", protojson.Format(content), true},
		{"as YAML", "cluster_id: " + id + "\ntarget: /backups\ncredentials:\n  password: p\n", true},
		{"another program's configuration", "cluster: production\ntarget: db\npassword: p\n", false},
		{"a text about sheets", title + "\n\nIt has the password.\n", false},
	} {
		if got := IsIn([]byte(c.text)); got != c.want {
			t.Errorf("%s: got %t", c.name, got)
		}
	}
}
