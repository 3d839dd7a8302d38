// Runs franz-go's fake schema registry, and prints its URL.
package main

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/sr/srfake"
)

func main() {
	fmt.Println(srfake.New().URL())
	select {}
}
