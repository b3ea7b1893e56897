package e2e

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

// The files in testdata/docker are shell sessions with Docker's answers:
//
//	== NAME [quick] [alone]    begins a case; scripts/test --all runs the quick ones, and no other case runs beside an alone one
//	$ COMMAND                  a line of bash, in which docker is Docker or Blixard
//	OUTPUT                     its standard output; error messages are not compared
//	[exit 3]                   its exit code, unless that is 0
//
// A case begins in an empty directory, and can use the images in dockerImages, the functions in casePrelude, and these variables:
//
//	$C           the beginning of the names of its containers and volumes, which are deleted afterwards
//	$BOX         a running container of debian, which all cases share
//	$PORT        a free port
//	$SMALL       flags that limit the root file system to 64 MiB; empty for Docker, whose storage driver has no limit
//	$REGISTRY    a registry; $PRIVATE is the same one with a password
//
// In the output, the values of these variables are replaced by their names. Nothing else is changed.
const dockerCases = "testdata/docker"

var rewrite = flag.Bool("rewrite", false, "record Docker's answers in the files of the cases, and real output in the manual")

// A comparison is a directory of cases, with the section of the docs that lists those in which Blixard differs.
type comparison struct{ dir, page, section string }

var withDocker = comparison{dir: dockerCases, page: "docs/spec/run.md", section: "Comparison with Docker"}

type dockerCase struct {
	name, header string
	quick, alone bool
	commands     []string
	// session has the commands with their answers.
	session string
}

type caseFile struct {
	path, comment string
	cases         []*dockerCase
}

func (with comparison) readCaseFiles(t *testing.T) (files []caseFile, all []*dockerCase) {
	for _, path := range orPanic(filepath.Glob(with.dir + "/*.txt")) {
		parts := strings.Split(string(orPanic(os.ReadFile(path))), "\n== ")
		f := caseFile{path: path, comment: parts[0]}
		for _, part := range parts[1:] {
			header, session, _ := strings.Cut(part, "\n")
			words := strings.Fields(header)
			c := &dockerCase{name: words[0], header: header, session: session, quick: slices.Contains(words, "quick"), alone: slices.Contains(words, "alone")}
			for line := range strings.SplitSeq(session, "\n") {
				if command, ok := strings.CutPrefix(line, "$ "); ok {
					c.commands = append(c.commands, command)
				}
			}
			if len(c.commands) == 0 || slices.ContainsFunc(all, func(o *dockerCase) bool { return o.name == c.name }) {
				t.Fatalf("%s: the case %s is empty, or its name is taken", path, c.name)
			}
			f.cases = append(f.cases, c)
			all = append(all, c)
		}
		files = append(files, f)
	}
	return files, all
}

// runCases runs each case as a subtest: first those that must be alone, then the others in pairs.
func (e *engine) runCases(t *testing.T, cases []*dockerCase, check func(t *testing.T, c *dockerCase, session, errors string)) {
	run := func(c *dockerCase) {
		t.Run(c.name, func(t *testing.T) {
			session, errors := e.runCase(t, c)
			check(t, c, session, errors)
		})
	}
	queue := make(chan *dockerCase, len(cases))
	for _, c := range cases {
		if c.alone || e.isSerial {
			run(c)
		} else {
			queue <- c
		}
	}
	close(queue)
	var workers sync.WaitGroup
	for range 2 {
		workers.Go(func() {
			for c := range queue {
				run(c)
			}
		})
	}
	workers.Wait()
}

// TestDockerGivesRecordedAnswers checks the answers in testdata/docker against Docker's engine.
func TestDockerGivesRecordedAnswers(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	withDocker.checkRecorded(t, startDockerEngine(t))
}

// checkRecorded runs the cases against Docker's engine.
func (with comparison) checkRecorded(t *testing.T, e *engine) {
	files, cases := with.readCaseFiles(t)
	e.runCases(t, cases, func(t *testing.T, c *dockerCase, session, errors string) {
		if *rewrite {
			c.session = session
			t.Log(errors)
		} else if session != c.session {
			t.Errorf("Docker:\n%s--- recorded (-rewrite replaces it):\n%s--- standard error:\n%s", session, c.session, errors)
		}
	})
	for _, f := range files {
		text := f.comment
		for _, c := range f.cases {
			text += "\n== " + c.header + "\n" + c.session
		}
		if *rewrite {
			orPanic(0, os.WriteFile(f.path, []byte(text), 0o644))
		}
	}
}

// listedDifferences returns the names in the first column of the tables in the section, which is the last of its page.
func (with comparison) listedDifferences(t *testing.T, cases []*dockerCase) (names []string) {
	_, section, _ := strings.Cut(string(orPanic(os.ReadFile("../../../"+with.page))), "\n## "+with.section+"\n")
	for _, row := range regexp.MustCompile("(?m)^\\| (`.*?`) \\| .+ \\|$").FindAllStringSubmatch(section, -1) {
		for name := range strings.SplitSeq(strings.ReplaceAll(row[1], "`", ""), ", ") {
			if !slices.ContainsFunc(cases, func(c *dockerCase) bool { return c.name == name }) {
				t.Errorf("%s lists the case %s, which does not exist", with.page, name)
			}
			names = append(names, name)
		}
	}
	return names
}

// TestDockerCases runs the cases against Blixard. Exactly those that docs/spec/run.md lists must differ from Docker.
func TestDockerCases(t *testing.T) {
	t.Parallel()
	withDocker.checkBlixard(t, newBlixardEngine(t))
}

// checkBlixard requires that exactly the listed cases differ from their recorded answers.
func (with comparison) checkBlixard(t *testing.T, e *engine) {
	_, cases := with.readCaseFiles(t)
	listed := with.listedDifferences(t, cases)
	if !testtier.IsSlow() {
		cases = slices.DeleteFunc(cases, func(c *dockerCase) bool { return !c.quick })
	}
	var mu sync.Mutex
	same := 0
	total := 0
	e.runCases(t, cases, func(t *testing.T, c *dockerCase, session, errors string) {
		mu.Lock()
		defer mu.Unlock()
		total++
		switch isListed := slices.Contains(listed, c.name); {
		case session == c.session:
			same++
			if isListed {
				t.Error("Blixard gives Docker's answer: remove the case from the differences in", with.page)
			}
		case isListed:
			t.Logf("a listed difference:\n%s--- standard error:\n%s", session, errors)
		default:
			t.Errorf("Blixard:\n%s--- Docker:\n%s--- standard error:\n%s", session, c.session, errors)
		}
	})
	t.Logf("%d of %d cases (%.1f%%) give the same answers as Docker", same, total, 100*float64(same)/float64(max(total, 1)))
}

// TestDockerFlagsWithoutSenseAreRefused checks that Blixard names each flag of testdata/docker/refused, and gives a reason.
func TestDockerFlagsWithoutSenseAreRefused(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	l := newLocal(t)
	for _, line := range strings.Split(strings.TrimSpace(string(orPanic(os.ReadFile(dockerCases+"/refused")))), "\n")[1:] {
		name, _, _ := strings.Cut(line, " ")
		if r := l.Fails(failure.ExitNotRun, []string{name, "why:"}, strings.Fields(fmt.Sprint("run --pull never ", line, " debian"))...); strings.Contains(r.err, "unknown flag") {
			t.Errorf("%s is refused without a reason: %v", line, r)
		}
	}
}
