package nixflake

import (
	"strings"
	"testing"
)

func TestReplacedImagesOfPreStart(t *testing.T) {
	for name, c := range map[string]struct{ script, want string }{
		"nothing":                       {"", ""},
		"deletion":                      {"rm -f scratch.img", "scratch.img"},
		"program in the store":          {"/nix/store/abc-coreutils-9.7/bin/rm -rf -- './scratch.img'", "scratch.img"},
		"deletion of an existing image": {"if [ -e scratch.img ]; then\n  rm scratch.img\nfi", "scratch.img"},
		"second command":                {"echo \"a; b\" && unlink scratch.img 2>/dev/null || true", "scratch.img"},
		"continued line":                {"rm -f \\\n  scratch.img\r\n", "scratch.img"},
		"glob":                          {"rm -f *.img", "scratch.img data.img"},
		"braces":                        {"rm -f scratch.{img,lock}", "scratch.img"},
		"variable":                      {"image=scratch.img\nrm -f \"${image}\"", "scratch.img"},
		"loop":                          {"for f in scratch data; do rm -f $f.img; done", "scratch.img data.img"},
		"working directory":             {`rm -f "$PWD/scratch.img" $(pwd)/data.img`, "scratch.img data.img"},
		"directory of the host module":  {"rm -f /var/lib/microvms/build/scratch.img", "scratch.img"},
		"find":                          {"find . -name 's*.img' -delete", "scratch.img"},
		"move away":                     {"mv scratch.img scratch.old", "scratch.img"},
		"copy of a template":            {"cp --reflink=auto /srv/empty.img scratch.img", "scratch.img"},
		"copy into the directory":       {"cp /srv/scratch.img .", "scratch.img"},
		"truncation":                    {"truncate -s 0 scratch.img", "scratch.img"},
		"redirection":                   {": >scratch.img", "scratch.img"},
		"new file system":               {"mkfs.ext4 -F -q scratch.img", "scratch.img"},
		"dd":                            {"dd if=data.img of=scratch.img", "scratch.img"},
		"qemu-img":                      {"qemu-img create -f raw scratch.img 1G", "scratch.img"},
		"return from a subshell":        {"(cd keys && rm -f *); rm scratch.img", "scratch.img"},
		"return with popd":              {"pushd keys; rm -f *; popd; rm scratch.img", "scratch.img"},
		"change to its directory":       {"cd /var/lib/microvms/build; rm scratch.img", "scratch.img"},
		"pattern of case":               {"case $1 in a) rm scratch.img;; esac", "scratch.img"},

		"another directory":          {"cd /backup && rm -f *.img", ""},
		"copy of unknown files":      {"cp -f /run/keys/* .", ""},
		"target before the source":   {"cp -t /backup data.img", ""},
		"formatting of a blank one":  {"blkid data.img || mkfs.ext4 data.img", ""},
		"other files":                {"rm -f *.sock scratch.img.lock old-data.img /backup/data.img", ""},
		"comment":                    {"# rm -f scratch.img\ntouch key # rm data.img", ""},
		"message":                    {"echo 'rm -f scratch.img; rm data.img'", ""},
		"backup":                     {"cp data.img /backup/; gzip <data.img >/backup/data.img", ""},
		"creation of a missing one":  {"[ -e data.img ] || truncate -s 1G data.img", ""},
		"copy that replaces nothing": {"cp -n /srv/seed.img data.img", ""},
		"malformed":                  {"rm '[ \"; for; find -name; mv", ""},
	} {
		config := &Config{PreStart: c.script, Volumes: []volume{{Image: "scratch.img"}, {Image: "data.img"}}}
		if got := strings.Join(config.ReplacedImages(), " "); got != c.want {
			t.Errorf("%s: %q replaces %q, want %q", name, c.script, got, c.want)
		}
	}
}
