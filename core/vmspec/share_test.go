package vmspec

import (
	"testing"

	"github.com/blixard/blixard/core/text"
)

func TestSharesHaveUniqueTagsAndPlainPaths(t *testing.T) {
	vmForm(t, ".shares", "shares {} %s").wantError(flake, text.SharesNeedImage)
	f := vmForm(t, ".shares", image+"%s")
	f.wantAtMost(16, `shares {tag: "t#" source: "/srv"}`)
	f = f.subForm("[1]", `shares {tag: "first" source: "/srv"} shares {%s}`)
	tag := f.subForm(".tag", `source: "/srv" tag: %q`)
	tag.wantSyntax(text.TagInvalid, `\w[\w-]*`, 36, "src")
	tag.wantInvalid(text.Duplicate, "first")
	source := f.subForm(".source", `tag: "src" source: %q`)
	source.wantSyntax(text.PathInvalid, `(/[\w.+@-]+)+`, 1024, "/srv/src")
	source.wantInvalid(text.PathInvalid, "/a/../b", "/a/.")
}
