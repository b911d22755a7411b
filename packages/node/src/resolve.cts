// This file is CommonJS in both builds, because `import.meta` is a syntax error in one and `require` is missing in the other.
export const resolve = (path: string): string => require.resolve(path)
