package project

import (
	"io"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/rpc/rpctest"
)

func TestBuildReplacesLocalImagesOnlyWithConsent(t *testing.T) {
	const (
		base     = "base: {image: alpine, build: {dockerfile_inline: FROM scratch}}, "
		bothTags = "--tag=alpine --tag=shop-web:blixard"
	)
	for name, test := range map[string]struct {
		services, want string
		yes            bool
	}{
		"tags":                {services: "web: {build: {dockerfile_inline: FROM scratch, tags: [postgres]}}", want: "--tag=shop-web:blixard"},
		"an image":            {services: "web: {image: 'postgres:17', build: {dockerfile_inline: FROM scratch}}", want: "--tag=postgres:blixard"},
		"a base":              {services: base + "web: {build: {dockerfile_inline: FROM alpine}}"},
		"a base with consent": {services: base + "web: {build: {dockerfile_inline: FROM alpine}}", yes: true, want: bothTags},
		"a base in ARG":       {services: base + `web: {build: {dockerfile_inline: "ARG B=alpine\nFROM $$B"}}`, yes: true, want: bothTags},
		"a base in two ARGs":  {services: base + `web: {build: {dockerfile_inline: "ARG A=pine\nARG C=1 B=al$${A}\nFROM $$B"}}`, yes: true, want: bothTags},
		"a base as a default": {services: base + `web: {build: {dockerfile_inline: "FROM $${B-alpine}"}}`, yes: true, want: bothTags},
		"a base in args":      {services: base + `web: {build: {dockerfile_inline: "ARG B\nFROM $$B", args: [B=alpine]}}`, yes: true, want: bothTags},
	} {
		t.Run(name, func(t *testing.T) {
			if got := tagsOfBuild(t, test.services, test.yes); got != test.want {
				t.Errorf("the builder got %q, want %q", got, test.want)
			}
		})
	}
}

// tagsOfBuild builds the service web with a builder that only records its arguments.
func tagsOfBuild(t *testing.T, services string, yes bool) string {
	dir := t.TempDir()
	for name, content := range map[string]string{"compose.yaml": "services: {" + services + "}", "builder": "#!/bin/sh\necho $* >>$0.log"} {
		if err := os.WriteFile(dir+"/"+name, []byte(content), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("BLIXARD_BUILDER", dir+"/builder")
	project, err := Load(t.Context(), Options{Files: []string{dir + "/compose.yaml"}, Name: "shop"})
	if err != nil {
		t.Fatal(err)
	}

	node := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, node)
	s, end := (&cmdclient.Client{Client: rpctest.Dial(t, nil, node), Flags: &cmdclient.Flags{}}).ForWeb(t.Context(), io.Discard)
	defer end()
	s.Yes = yes
	t.Log(provideBuild(s, project.Service("web"), ImageOptions{})) // fails, because the builder creates no image

	log, _ := os.ReadFile(dir + "/builder.log") // missing if the builder has not run
	return strings.Join(regexp.MustCompile(`--tag=\S+`).FindAllString(string(log), -1), " ")
}
