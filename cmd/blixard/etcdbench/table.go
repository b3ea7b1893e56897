package main

import (
	"fmt"
	"slices"
	"strings"
)

// A row is one figure for each load.
type row struct {
	name, unit, goal string
	// value is 0 where the row has no figure.
	value func(r result, load int) float64
}

var rows = []row{
	{"creates a second", "", "1.2", func(r result, i int) float64 { return r.creates[i].perSecond() }},
	{"CPU for a create", ", µs", "1.0", func(r result, i int) float64 { return r.creates[i].cpuUs() }},
	{"99th percentile of a create", ", ms", "1.0", func(r result, i int) float64 { return r.creates[i].p99Ms() }},
	{"linearizable reads a second", "", "1.5", func(r result, i int) float64 { return r.reads[i].perSecond() }},
	{"memory of the three servers afterwards", ", MiB", "1.5", func(r result, i int) float64 {
		if i < len(loads)-1 {
			return 0
		}
		return r.memoryMiB
	}},
}

// printFigures prints the medians of one system, as a table in Markdown.
func printFigures(name string, rounds []result) {
	printHeader(name, "")
	for _, r := range rows {
		printRow(r.name+r.unit, "", "%.1f", func(load int) float64 {
			return median(len(rounds), func(i int) float64 { return r.value(rounds[i], load) })
		})
	}
	for j, size := range batchSizes {
		if rate := median(len(rounds), func(i int) float64 { return rounds[i].batched[j] }); rate > 0 {
			fmt.Printf("\nWith %d in a request: %.0f VMs a second.\n", size, rate)
		}
	}
}

// printRatios prints the median of the ratios within each round.
func printRatios(name string, rounds, others []result, withGoals bool) {
	lastColumn := func(text string) string {
		if withGoals {
			return " " + text + " |"
		}
		return ""
	}
	printHeader(name, lastColumn("goal"))
	for _, r := range rows {
		printRow(r.name, lastColumn(r.goal), "%.2f", func(load int) float64 {
			return median(len(rounds), func(i int) float64 { return r.value(rounds[i], load) / r.value(others[i], load) })
		})
	}
}

func printHeader(name, last string) {
	header := fmt.Sprintf("| %s | 1 client | %d | %d |%s", name, loads[1].clients, loads[2].clients, last)
	fmt.Printf("\n%s\n%s|\n", header, strings.Repeat("|---", strings.Count(header, "|")-1))
}

func printRow(name, last, format string, value func(load int) float64) {
	fmt.Printf("| %s |", name)
	for load := range loads {
		if v := value(load); v > 0 {
			fmt.Printf(" "+format, v)
		}
		fmt.Print(" |")
	}
	fmt.Println(last)
}

func median(n int, value func(int) float64) float64 {
	values := make([]float64, n)
	for i := range values {
		values[i] = value(i)
	}
	slices.Sort(values)
	return (values[(n-1)/2] + values[n/2]) / 2
}
