package e2e

import (
	_ "embed"
	"slices"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/blixard/blixard/vmm/testtier"
)

// The files in testdata/compose have the form of those in testdata/docker. A case has the image small, the functions
// in prelude.sh, and a project named $C. $YES is Blixard's confirmation of a plan that deletes or replaces data, or shares a path.
var withCompose = comparison{dir: "testdata/compose", page: "docs/spec/compose.md", section: "Comparison with Compose"}

//go:embed testdata/compose/prelude.sh
var composePrelude string

// smallImage has a shell and a few tools in 3 MB, so that a case can pull and build it often. /version has the version.
func smallImage(version string) testImage {
	const libraries = "usr/lib/x86_64-linux-gnu"
	borrowed := []string{libraries + "/libc.so.6", libraries + "/ld-linux-x86-64.so.2"}
	for _, tool := range strings.Fields("cat dash date env getent sleep touch") {
		borrowed = append(borrowed, "usr/bin/"+tool)
	}
	return testImage{
		borrowed: borrowed,
		links:    map[string]string{"bin/sh": "/usr/bin/dash", "lib64": libraries, "etc/localtime": "/usr/share/zoneinfo/Etc/UTC"},
		programs: map[string]string{
			"version": version + "\n",
			"serve":   "#!/bin/sh\ntrap 'exit 0' TERM; echo ready $NAME; sleep 1000 & wait\n",
		},
		config: v1.Config{Cmd: []string{"/serve"}},
	}
}

// forComposeCases prepares an engine for testdata/compose. Two cases at once would compete for the names of VMs.
func (e *engine) forComposeCases() *engine {
	e.baseImage = "small"
	e.prelude = composePrelude
	e.isSerial = true
	return e
}

// TestComposeGivesRecordedAnswers checks the answers in testdata/compose against Docker Compose.
func TestComposeGivesRecordedAnswers(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	e := startComposeEngine(t).forComposeCases()
	e.listVolumes = "docker network prune -f >&2; " + e.listVolumes // Docker has addresses for only 31 networks
	withCompose.checkRecorded(t, e)
}

// TestComposeCases runs the cases against Blixard. Exactly those that docs/spec/compose.md lists must differ from Compose.
func TestComposeCases(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	builder := startDockerEngine(t)
	orPanic(0, builder.setUp("small"))

	e := newBlixardEngine(t).forComposeCases()
	socket := slices.DeleteFunc(slices.Clone(builder.env), func(variable string) bool { return !strings.HasPrefix(variable, "DOCKER_HOST=") })
	e.env = slices.Concat(e.env, socket, []string{"BLIXARD_BUILDER=/usr/bin/docker", "YES=--yes"})
	withCompose.checkBlixard(t, e)
}

// Compose has no counterpart of these lines: Docker's commands with the names of services, and the refusal of a run.
func TestGuideLinesReachTheProjectOfTheirDirectory(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	e := newBlixardEngine(t).forComposeCases()
	orPanic(0, e.setUp("small"))
	const script = `set -ex
		for C in shop blog; do
			mkdir $C && cd $C
			services "db: {image: small, environment: [NAME=$C], volumes: [data:/data]}"; top 'volumes: {data: {}}'
			docker deploy
			cd ..
		done
		cd blog
		[ "$(docker logs db)" = "ready blog" ]
		[ "$(echo 'echo $NAME' | docker exec -T db sh)" = blog ]

		edit NAME=blog NAME=new
		[ "$(docker compose run --rm db sh -c 'echo $NAME')" = new ]
		docker compose run --rm --name other db env 2>&1 | grep 'blixard vm stop blog-db'
		[ "$(docker stop db)" = blog-db ]
		[ "$(docker compose run --rm db sh -c 'echo $NAME')" = new ]
		[ "$(docker ps -q)" = db ]`
	if err := e.runScript(script); err != nil {
		t.Error(err)
	}
}
