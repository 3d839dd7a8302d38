import react from "@vitejs/plugin-react";
import { defineConfig } from "vitest/config";

// The broker serves an asset as immutable only if its name ends in eight or more letters and digits,
// at least one of them a digit. Vite's default hash may contain "-" or no digit.
const asset = "assets/[name]-0[hash:12]";

export default defineConfig({
  plugins: [react()],
  resolve: { alias: { "@": `${import.meta.dirname}/src` } },
  // The broker adds its path prefix only to index.html, so the other files refer to each other relatively.
  experimental: { renderBuiltUrl: (_, { hostType }) => ({ relative: hostType !== "html" }) },
  build: {
    // One script: a tab that stays open during an upgrade never asks for a chunk that is gone.
    chunkSizeWarningLimit: 1200,
    rolldownOptions: {
      output: {
        hashCharacters: "hex",
        entryFileNames: `${asset}.js`,
        chunkFileNames: `${asset}.js`,
        assetFileNames: `${asset}[extname]`,
      },
    },
  },
  // The Host header must stay as it is, because the broker compares it with Origin.
  server: {
    proxy: { "/api": { target: process.env.CONSOLE_API ?? "http://127.0.0.1:4042", changeOrigin: false } },
  },
  test: { include: ["src/**/*.test.ts"] },
});
