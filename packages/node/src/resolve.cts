// This file is CommonJS in both builds, because `import.meta` is a syntax error in one and `require` is missing in the other.
export const resolve = (path: string): string => require.resolve(path)

/** Reports whether this process has loaded a CommonJS package. */
export const isLoaded = (name: string): boolean =>
  Object.keys(require.cache ?? {}).some(path => path.replaceAll('\\', '/').includes(`/node_modules/${name}/`))
