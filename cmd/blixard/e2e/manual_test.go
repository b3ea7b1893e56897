package e2e

import (
	"bufio"
	"errors"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/e2e/manual"
	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/testtier"
)

var (
	keepLab  = flag.Bool("keep", false, "TestManual: keep the machines at the end of a page, or at its first failed command")
	onlyPage = flag.String("page", "", "TestManual: run this file instead of the manual")
)

const (
	// These limits only end what hangs. Emulated guests need minutes on a busy machine.
	manualCommandLimit = 20 * time.Minute
	manualRetryLimit   = 6 * time.Minute
)

// TestManual runs the tutorials and the guides: see docs/dev/manual.md.
func TestManual(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	pages := manual.Pages("../../../docs")
	if *onlyPage != "" {
		pages = []string{*onlyPage}
	}

	// A page has up to a dozen emulated guests, so the pages run one after the other.
	for _, path := range pages {
		t.Run(strings.TrimSuffix(filepath.Base(path), ".md"), func(t *testing.T) {
			r := &pageRun{T: t, path: path}
			if _, err := manual.Parse(r.read()); err != nil {
				t.Fatal(err)
			}

			r.startLab()
			r.runFrom(1)
			if *keepLab {
				r.keep()
			}
		})
	}
}

// pageRun is a page of the manual with its machines.
type pageRun struct {
	*testing.T
	path   string
	lab    string // the directory
	values manual.Values
}

func (r *pageRun) read() string { return string(orPanic(os.ReadFile(r.path))) }

// startLab starts the network and its services. The script manual/lab creates the machines on demand.
func (r *pageRun) startLab() {
	cache := filepath.Dir(cachedFile(r, "machine"))
	if strings.Contains(r.read(), "$CACHE/nix-matrix") && !fileExists(cache+"/nix-matrix/with-nixos-stable/nixpkgs.store-path") {
		r.Skip("the page needs nixpkgs: 'scripts/nix-matrix --prepare' sets it up")
	}
	r.lab = orPanic(os.MkdirTemp("", "blixard-lab-"))
	r.Cleanup(func() { os.RemoveAll(r.lab) })

	lan := netnstest.NewLAN(r)
	roots := startInternet(r.T, lan, strings.Contains(r.read(), s3Host))
	orPanic(0, os.WriteFile(r.lab+"/roots.pem", []byte(roots), 0o644))

	serve := exec.Command("nsenter", "--net="+lan.Path(), "unshare", "--mount", "--pid", "--fork", "manual/lab", "serve")
	serve.Env = append(os.Environ(), "LAB="+r.lab, "REPO="+orPanic(filepath.Abs("../../..")), "CACHE="+cache, "PROGRAMS="+bin)
	serve.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // so that it cleans up after a Ctrl-C
	serve.Stderr = os.Stderr
	input := orPanic(serve.StdinPipe())
	output := orPanic(serve.StdoutPipe())
	orPanic(0, serve.Start())
	r.Cleanup(func() {
		if err := errors.Join(input.Close(), serve.Wait()); err != nil {
			r.Errorf("end the lab: %v", err)
		}
	})

	if _, err := bufio.NewReader(output).ReadString('\n'); err != nil {
		r.Fatal("the lab has not started")
	}
	r.Logf("to look at a machine: %s/lab on n1 COMMAND", r.lab)
}

// keep serves 'lab resume' until 'lab end'.
func (r *pageRun) keep() {
	for {
		r.Logf("the machines are kept: run '%[1]s/lab resume LINE' or '%[1]s/lab end'", r.lab)
		var next []byte
		for len(next) == 0 {
			time.Sleep(time.Second)
			next, _ = os.ReadFile(r.lab + "/next") // missing until one of the commands has run
		}
		orPanic(0, os.Remove(r.lab+"/next"))

		line, err := strconv.Atoi(strings.TrimSpace(string(next)))
		if err != nil {
			return
		}
		r.runFrom(line)
	}
}

// runFrom runs the steps from a line on. It continues after wrong output, but not after a wrong exit code.
func (r *pageRun) runFrom(line int) {
	steps, err := manual.Parse(r.read())
	if err != nil {
		r.Error(err)
		return
	}

	for i, step := range steps {
		if step.Line < line {
			continue
		}
		if step.Kind == manual.Value {
			r.values.Add(step)
			continue
		}

		output, ok := r.runStep(step)
		if !ok {
			r.Errorf("FAILED: %s:%d: wrong exit code", r.path, step.Line)
			log, _ := exec.Command(r.lab+"/lab", "on", manual.DefaultMachine, "journalctl -u blixard -o cat -n 15").CombinedOutput()
			r.Logf("the end of the log of %s:\n%s", manual.DefaultMachine, log)
			return
		}
		if step.Kind == manual.Command {
			r.compare(steps[:i+1], output)
		}
	}
}

// compare checks or rewrites the output of the last of steps.
func (r *pageRun) compare(steps []manual.Step, output []string) {
	step := steps[len(steps)-1]
	checkAdvice(r, strings.Fields(step.Text), strings.Join(output, "\n"))

	matches := manual.Matches(step.Shown, output)
	isSketch := step.Retry && len(step.Shown) == 3 && step.Shown[0] == manual.Omission && step.Shown[2] == manual.Omission
	switch {
	case *rewrite && (isSketch || !matches):
		r.Logf("REWRITTEN: %s:%d", r.path, step.Line)
		orPanic(0, os.WriteFile(r.path, []byte(manual.Rewrite(r.read(), steps, output)), 0o644))
	case !matches:
		r.Errorf("DIFFERENT: %s:%d: the page shows:\n%s", r.path, step.Line, strings.Join(step.Shown, "\n"))
	}
}

// runStep returns the output of a step, and whether its exit code is as the page expects.
func (r *pageRun) runStep(step manual.Step) (output []string, ok bool) {
	script := r.values.Fill(step.Text)
	if step.Kind == manual.File {
		script = "install -D -m 644 /dev/stdin " + step.Name + " <<'END OF FILE'\n" + script + "END OF FILE"
	}
	args := []string{"on", step.On(), script}
	if step.Machine == "lab" {
		args = []string{"script", script}
	}

	title, _, _ := strings.Cut(script, "\n")
	r.Logf("line %d: %s$ %.200s", step.Line, step.On(), title)
	start := time.Now()
	for attempt := 0; ; attempt++ {
		output, ok = r.runOnTerminal(step, exec.Command(r.lab+"/lab", args...))
		isDone := !step.Retry || (ok && isAwaited(step, output)) || time.Since(start) > manualRetryLimit
		if isDone || attempt%20 == 0 {
			r.Logf("after %s:\n%s", time.Since(start).Round(time.Second), strings.Join(output, "\n"))
		}
		if isDone {
			return output, ok
		}
		time.Sleep(2 * time.Second)
	}
}

// isAwaited reports whether a step that waits for its output can end.
func isAwaited(step manual.Step, output []string) bool {
	isUnwritten := *rewrite && len(step.Shown) == 0 && len(output) > 0
	return isUnwritten || manual.Matches(step.Shown, output)
}

var openPrompt = regexp.MustCompile(`[]:?>#] $`)

// runOnTerminal runs the command of a step once, and answers its questions.
func (r *pageRun) runOnTerminal(step manual.Step, cmd *exec.Cmd) (output []string, ok bool) {
	s := (&Cluster{t: r.T}).openScreenOf(cmd)
	defer s.master.Close()
	defer time.AfterFunc(manualCommandLimit, func() { syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }).Stop()
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()

	text := func() string {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.text
	}
	start := time.Now()
	answers := step.Answers
	answered := 0 // the length of the text at the last answer
	for {
		select {
		case err := <-exited:
			select {
			case <-s.ended:
			case <-time.After(10 * time.Second): // a process in the background keeps the terminal open
			}
			hasFailed := err != nil
			return r.values.Hide(manual.Screen(text())), hasFailed == step.Fails && time.Since(start) < manualCommandLimit
		case <-time.After(300 * time.Millisecond):
		}

		if now := text(); len(now) > answered {
			switch {
			case len(answers) > 0 && openPrompt.MatchString(now):
				s.master.WriteString(answers[0] + "\n")
				answers = answers[1:]
				answered = len(now)
			case strings.HasSuffix(now, "[y/N] "):
				s.master.WriteString("y\n")
				answered = len(now)
			}
		}

		if !step.Interrupt {
			continue
		}
		output = r.values.Hide(manual.Screen(text()))
		if isAwaited(step, output) || time.Since(start) > manualRetryLimit {
			s.master.WriteString("\x03")
			<-exited
			return output, true
		}
	}
}
