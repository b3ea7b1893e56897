package report

import (
	"strings"
	"testing"
)

func TestLongReportKeepsThePartOfItsSubject(t *testing.T) {
	long := `message:"} ` + strings.Repeat("x", maxNoisyLength) + `"`
	line := `host_report:{observations:{uid:"1-2"(web) ` + long + `} facts:{cpu:{}} changed:{uid:"1-3"(data) ` + long + `}}`
	data := &subject{aliases: map[string]bool{"1-3": true}}

	want := `host_report:{observations:{uid:"1-2"(web) ...} facts:{ ...} changed:{uid:"1-3"(data) ` + long + `}}`
	if got := dropNoise(line, []*subject{data}); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestShortenCutsBetweenFields(t *testing.T) {
	got := shorten(`name:"web" message:"a text with several words" attempt:2 deleted`, 40)
	if want := `name:"web" ... deleted`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
