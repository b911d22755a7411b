// Prisma 6 is a project of its own, because its packages have the same names as those of Prisma 7.
export { PrismaPg } from '@prisma/adapter-pg'
export { PrismaClient } from './generated/client.js'
