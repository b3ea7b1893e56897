package torture

import (
	_ "embed" // for the template
	"fmt"
	"html/template"
	"io"
	"maps"
	"math"
	"slices"
	"time"
)

//go:embed page.html
var pageSource string

var pageTemplate = template.Must(template.New("page").Funcs(template.FuncMap{"seconds": seconds}).Parse(pageSource))

// The sizes of the timeline, in pixels.
const (
	pixelsPerSecond = 4
	barHeight       = 16
	latencyHeight   = 64
)

// The latencies at the bottom and the top of a lane, whose scale is logarithmic.
const (
	lowestLatency  = time.Millisecond
	highestLatency = 10 * time.Second
)

// lane is a row of the timeline.
type lane struct {
	Name   string
	Height int
	Boxes  []box
}

// box is a rectangle in a lane.
type box struct {
	X, Y, Width, Height int
	Class               string
	Label               string
	Tooltip             string
}

func pixels(d time.Duration) int { return int(d.Seconds() * pixelsPerSecond) }

func newBox(span Span, class, label string) box {
	return box{
		X:       pixels(span.From),
		Width:   max(pixels(span.Length()), 2),
		Height:  barHeight - 2,
		Class:   class,
		Label:   label,
		Tooltip: fmt.Sprintf("%s, from %s to %s", label, seconds(span.From), seconds(span.To)),
	}
}

// WritePage writes a page with the verdicts and a timeline. The page links to files beside it, which are named in logs.
func WritePage(w io.Writer, r *Record, verdicts []Verdict, logs []string) error {
	lanes := []lane{minuteLane(r.Length), faultLane(r.Faults)}
	for _, service := range r.Services {
		lanes = append(lanes, serviceLane(service))
	}
	lanes = append(lanes, instanceLanes(r.Instances)...)

	return pageTemplate.Execute(w, map[string]any{
		"Record":   r,
		"Summary":  Summary(r, verdicts),
		"Verdicts": verdicts,
		"Width":    pixels(r.Length),
		"Lanes":    lanes,
		"Logs":     logs,
	})
}

func minuteLane(length time.Duration) lane {
	minutes := lane{Name: "time", Height: barHeight}
	for at := time.Duration(0); at < length; at += time.Minute {
		minutes.Boxes = append(minutes.Boxes, newBox(Span{From: at, To: at + time.Minute}, "minute", fmt.Sprintf("%.0f s", at.Seconds())))
	}
	return minutes
}

func faultLane(faults []Injection) lane {
	var boxes []box
	for _, fault := range faults {
		b := newBox(fault.Span, "fault", fault.Kind)
		b.Tooltip += ": " + fault.Detail
		boxes = append(boxes, b)
	}
	return stack("faults", boxes)
}

// serviceLane has the outages, and the slowest answer in each column of pixels.
func serviceLane(service Service) lane {
	result := lane{Name: service.Name + ": latency", Height: latencyHeight}
	for _, outage := range service.Outages() {
		b := newBox(outage, "outage", seconds(outage.Length()))
		b.Height = latencyHeight
		result.Boxes = append(result.Boxes, b)
	}

	slowest := map[int]time.Duration{}
	for _, request := range service.Requests {
		if !request.Failed {
			x := pixels(request.To)
			slowest[x] = max(slowest[x], request.Length())
		}
	}
	for _, x := range slices.Sorted(maps.Keys(slowest)) {
		latency := min(max(slowest[x], lowestLatency), highestLatency)
		share := math.Log(float64(latency)/float64(lowestLatency)) / math.Log(float64(highestLatency/lowestLatency))
		height := max(int(share*latencyHeight), 1)
		result.Boxes = append(result.Boxes, box{X: x, Y: latencyHeight - height, Width: 1, Height: height, Class: "latency"})
	}
	return result
}

// instanceLanes shows for each VM when it has executed on which host.
func instanceLanes(instances []Instance) (lanes []lane) {
	byName := map[string][]box{}
	for _, instance := range instances {
		if span, ok := instance.Executed(); ok {
			byName[instance.Name] = append(byName[instance.Name], newBox(span, "instance", instance.Host))
		}
	}

	for _, name := range slices.Sorted(maps.Keys(byName)) {
		lanes = append(lanes, stack(name+": instances", byName[name]))
	}
	return lanes
}

// stack puts each box into the first row in which neither it nor its label covers another one.
func stack(name string, boxes []box) lane {
	const letterWidth = 7

	slices.SortStableFunc(boxes, func(a, b box) int { return a.X - b.X })
	var rowEnds []int
	for i, b := range boxes {
		row := slices.IndexFunc(rowEnds, func(end int) bool { return end <= b.X })
		if row < 0 {
			row = len(rowEnds)
			rowEnds = append(rowEnds, 0)
		}
		rowEnds[row] = b.X + max(b.Width, letterWidth*len(b.Label))
		boxes[i].Y = row * barHeight
	}
	return lane{Name: name, Height: max(len(rowEnds), 1) * barHeight, Boxes: boxes}
}
