// The package is external, as it is when it is installed.
export default {
  test: {
    globals: true,
    include: ["*.spec.mjs"],
    setupFiles: ["./setup.mjs"],
    server: { deps: { external: [/\/dist\//] } },
  },
};
