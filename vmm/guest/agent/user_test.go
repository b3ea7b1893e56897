package agent

import (
	"fmt"
	"strings"
	"testing"
	"testing/fstest"
)

func TestUserHasGroupsOfDocker(t *testing.T) {
	root := fstest.MapFS{
		"etc/passwd": {Data: []byte("root:x:0:0:root:/root:/bin/sh\n\nwww:x:33:34::/var/www:/bin/false\nshort:x:5\n")},
		"etc/group":  {Data: []byte("root:x:0:root\nwheel:x:10:root,www\naudio:x:29:\nwww:x:34\n")},
	}
	for words, want := range map[string]string{
		"":              "0 0 [0 10] /root",
		"www":           "33 34 [34 10] /var/www",
		"33:audio":      "33 29 [29] /var/www",
		"7":             "7 0 [0] /",
		"7:8 audio 9 8": "7 8 [8 29 9] /",
		"none":          `the user "none" is not in /etc/passwd`,
		"www none":      `the group "none" is not in /etc/group`,
	} {
		list := strings.Split(words, " ")
		c, home, err := lookupUser(root, list[0], list[1:])
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprintf("%d %d %d %s", c.Uid, c.Gid, c.Groups, home)
		}
		if got != want {
			t.Errorf("%q: got %s, want %s", words, got, want)
		}
	}
}

func TestNumberIsNeverNameOfRoot(t *testing.T) {
	entry := &fstest.MapFile{Data: []byte("1000:x:0:0::/:\n")}
	user, _, err := lookupUser(fstest.MapFS{"etc/passwd": entry, "etc/group": entry}, "1000:1000", nil)
	if err != nil || user.Uid != 1000 || user.Gid != 1000 {
		t.Errorf("%+v, %v", user, err)
	}
}
