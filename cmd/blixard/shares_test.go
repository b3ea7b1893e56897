package main

import (
	"slices"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/resource"
)

func TestShareFlagSetsShares(t *testing.T) {
	s := &logv1.VMSpec{}
	if err := (&SpecFlags{Share: []string{"www=/srv/www", "src=/srv/a=b:ro"}}).applyShares(s); err != nil || len(s.Shares) != 2 ||
		s.Shares[0].Tag != "www" || s.Shares[0].Source != "/srv/www" || s.Shares[0].ReadOnly ||
		s.Shares[1].Source != "/srv/a=b" || !s.Shares[1].ReadOnly {
		t.Fatal(s, err)
	}
	if err := (&SpecFlags{}).applyShares(s); err != nil || len(s.Shares) != 2 {
		t.Error("no flag changes something")
	}
	for _, bad := range []string{"/srv", "www=srv", "=/srv", "www"} {
		if err := (&SpecFlags{Share: []string{bad}}).applyShares(s); err == nil {
			t.Error(bad, "is fine")
		}
	}
	if err := (&SpecFlags{Share: []string{"none"}}).applyShares(s); err != nil || s.Shares != nil {
		t.Error(s.Shares, err)
	}
	d, err := parseSpecs([]byte("name: web\nimage: {kernel: sha256:"+strings.Repeat("a", 64)+"}\nshares:\n  - {tag: www, source: /srv/www, read_only: true}\n"), "f", "")
	if err != nil || len(d[0].spec.Shares) != 1 || !d[0].spec.Shares[0].ReadOnly {
		t.Error(d, err)
	}
	notes := strings.Join(resource.NodeDetails(&logv1.HostFacts{SharesWhy: "there is no virtiofsd"}), "\n")
	if !strings.Contains(notes, "directories can't be shared with VMs: there is no virtiofsd") {
		t.Error(notes)
	}
	if notes := strings.Join(resource.NodeDetails(&logv1.HostFacts{Shares: true, AllowPaths: []string{"/srv", "/data"}}), "\n"); !strings.Contains(notes, "directories that VMs may share: /srv, /data") {
		t.Error(notes)
	}
}

func TestAllowPathRequiresAbsolutePaths(t *testing.T) {
	c := &ServeCmd{Name: "n1", DataDir: t.TempDir(), AllowPath: []string{"/srv", "/data", "/srv"}}
	if cfg, err := c.loadConfig(&Globals{}); err != nil || !slices.Equal(cfg.Nix.AllowPaths, []string{"/srv", "/data"}) {
		t.Error(cfg, err)
	}
	c.AllowPath = []string{"srv"}
	if _, err := c.loadConfig(&Globals{}); err == nil || !strings.Contains(err.Error(), "--allow-path") {
		t.Error(err)
	}
}
